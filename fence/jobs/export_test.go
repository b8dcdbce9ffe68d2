package jobs

// Targets counts the targets that the table remembers.
func (t *Table) Targets() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.targets)
}
