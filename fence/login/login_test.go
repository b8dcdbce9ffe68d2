package login

import "testing"

func TestAccepts(t *testing.T) {
	for _, c := range []struct {
		password, shown string
		want            bool
	}{
		{"secret", "secret", true}, {"secret", "", false}, {"secret", "secret ", false}, {"secret", "Secret", false},
		{"", "", true}, {"", "anything", true},
	} {
		if got := New(c.password).Accepts(c.shown); got != c.want {
			t.Errorf("a login with %q admits %q: %v", c.password, c.shown, got)
		}
	}
}
