package valkeystore

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// change makes another case of a call: an unusual state, a corrupt one, or another request.
type change struct {
	name  string
	apply func(c *scriptCase)
}

func (c scriptCase) clone() scriptCase {
	c.Args, c.State = slices.Clone(c.Args), maps.Clone(c.State)
	return c
}

// edit changes the items of a key, if the key has the given kind. A key without items is deleted.
func (c *scriptCase) edit(name, kind string, f func(items []string) []string) {
	key := c.State[name]
	if key.Kind != kind {
		return
	}
	key.Items = f(slices.Clone(key.Items))
	if c.State[name] = key; len(key.Items) == 0 {
		delete(c.State, name)
	}
}

// withoutField returns the items of a hash without one field.
func withoutField(items []string, field string) []string {
	for i := 0; i < len(items); i += 2 {
		if items[i] == field {
			return slices.Delete(items, i, i+2)
		}
	}
	return items
}

func (c *scriptCase) setField(name, field, value string) {
	c.edit(name, "hash", func(items []string) []string { return append(withoutField(items, field), field, value) })
}

// changer collects the changes of one case.
type changer struct {
	c   scriptCase
	all []change
	// marker is the key of the marker, and history its field of that name.
	marker, history string
	// numbers are those of the case. A script compares them with each other.
	numbers []int64
}

func (g *changer) add(apply func(c *scriptCase), name ...string) {
	g.all = append(g.all, change{strings.Join(name, " "), apply})
}

// changesOf returns the changes of a case. asked has the keys and the fields that the general script reads.
func changesOf(c scriptCase, marker string, asked map[string]map[string]bool) []change {
	fields := c.State[marker].Items
	g := &changer{c: c, marker: marker, history: fields[slices.Index(fields, "history")+1]}
	texts := append([]string{c.Now}, c.Args...)
	for name := range asked {
		items := c.State[name].Items
		if c.State[name].Kind == "list" {
			items = items[len(items)-1:]
		}
		texts = append(texts, items...)
	}
	for word := range strings.FieldsSeq(strings.Join(texts, " ")) {
		// The deadline of a call without one is no time that a receipt could have.
		if n, err := strconv.ParseInt(word, 10, 64); err == nil && n != leaseclient.MaxToken {
			g.numbers = append(g.numbers, n)
		}
	}
	slices.Sort(g.numbers)
	g.numbers = slices.Compact(g.numbers)
	for _, name := range slices.Sorted(maps.Keys(asked)) {
		g.changeKey(name)
		g.changeItems(name, slices.Sorted(maps.Keys(asked[name])))
	}
	g.changeCall()
	g.changeTogether()
	return g.all
}

// isTime tells times from tokens, counts and durations.
func isTime(n int64) bool { return n > 1e12 }

// otherNumbers returns what a number may be instead: a neighbour of any number of its kind.
func (g *changer) otherNumbers(n int64) (out []string) {
	for _, other := range g.numbers {
		if isTime(other) == isTime(n) {
			for near := max(0, other-1); near <= other+1; near++ {
				out = append(out, strconv.FormatInt(near, 10))
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// otherTimes returns the times of the case and their neighbours.
func (g *changer) otherTimes() []string { return g.otherNumbers(9e12) }

// otherWords returns what a stored word may be instead, valid or not.
func (g *changer) otherWords(word string) []string {
	out := []string{"", word + " 1", word + "!", "-" + word}
	if n, err := strconv.ParseInt(word, 10, 64); err == nil {
		return slices.Concat(out, g.otherNumbers(n), []string{"0", "0" + word, word + ".0", "9007199254740991", "9007199254740992"})
	}
	cut := word[:max(0, len(word)-1)]
	out = append(out, cut, cut+"0", cut+"x", word+"..x", strings.Repeat("x", 256), strings.Repeat("x", 257))
	if states := []string{"jobs", "kept", "watched", g.history}; slices.Contains(states, word) {
		out = append(out, states...)
	}
	return out
}

// otherValues returns a stored value with one word changed.
func (g *changer) otherValues(value string) (out []string) {
	words := strings.Split(value, " ")
	for i, word := range words {
		for _, other := range g.otherWords(word) {
			out = append(out, strings.Join(slices.Concat(words[:i], []string{other}, words[i+1:]), " "))
		}
	}
	return out
}

// changeKey deletes a key, replaces it by one of each kind, and changes when it expires.
func (g *changer) changeKey(name string) {
	g.add(func(c *scriptCase) { delete(c.State, name) }, "delete", name)
	times := []string{"-1", "9000000000000"}
	for _, kind := range []string{"hash", "zset", "list"} {
		for _, leaves := range times {
			g.add(func(c *scriptCase) { c.State[name] = storedKey{kind, []string{"1", "1"}, leaves} }, "replace", name, kind, leaves)
		}
	}
	key, exists := g.c.State[name]
	if !exists {
		return
	}
	if strings.Contains(name, "}:lease:") {
		times = append(times, g.otherTimes()...)
	}
	for _, leaves := range times {
		g.add(func(c *scriptCase) { c.State[name] = storedKey{key.Kind, key.Items, leaves} }, "expire", name, leaves)
	}
	g.add(func(c *scriptCase) {
		c.edit(name, key.Kind, func(items []string) []string { return append(items, "9", "9") })
	}, "add an item to", name)
}

// changeItems changes each field of a hash, the first member of a sorted set, and the latest row of a list.
func (g *changer) changeItems(name string, asked []string) {
	key := g.c.State[name]
	setItem := func(i int, value string) {
		g.add(func(c *scriptCase) {
			c.edit(name, key.Kind, func(items []string) []string { items[min(i, len(items)-1)] = value; return items })
		}, "set", name, strconv.Itoa(i), value)
	}
	switch key.Kind {
	case "list":
		for _, value := range g.otherValues(key.Items[len(key.Items)-1]) {
			setItem(len(key.Items)-1, value)
		}
	case "zset":
		score, _ := strconv.ParseInt(key.Items[0], 10, 64)
		for _, value := range g.otherNumbers(score) {
			setItem(0, value)
		}
		setItem(1, "other")
		setItem(1, g.c.Args[3]) // the digest of the call's lock
	case "hash":
		values := map[string]string{}
		for _, field := range asked {
			values[field] = "x"
		}
		for pair := range slices.Chunk(key.Items, 2) {
			values[pair[0]] = pair[1]
		}
		for _, field := range slices.Sorted(maps.Keys(values)) {
			g.changeField(name, field, values[field])
		}
	}
}

// changeField deletes a field, renames it, and gives it other values.
func (g *changer) changeField(name, field, value string) {
	remove := func(c *scriptCase) {
		c.edit(name, "hash", func(items []string) []string { return withoutField(items, field) })
	}
	g.add(remove, "delete", name, field)
	g.add(func(c *scriptCase) { c.setField(name, "other", value); remove(c) }, "rename", name, field)
	others := g.otherValues(value)
	if strings.HasSuffix(field, "_at") && value == "0" {
		others = append(others, g.otherTimes()...)
	}
	for _, other := range others {
		g.add(func(c *scriptCase) { c.setField(name, field, other) }, "set", name, field, other)
	}
}

// changeCall changes the clock, the replication state and the arguments. Arguments stay valid, since the client
// validates them.
func (g *changer) changeCall() {
	for _, now := range g.otherTimes() {
		g.add(func(c *scriptCase) { c.Now = now }, "clock", now)
	}
	for _, pair := range [][2]string{{"replid:", "replid:f"}, {"lag=2", "lag=3"}, {"online", "wait_bgsave"}} {
		g.add(func(c *scriptCase) { c.Info = strings.Replace(c.Info, pair[0], pair[1], 1) }, "replication", pair[1])
	}
	if g.c.script == "acquire" {
		g.add(func(c *scriptCase) { c.Args = append(c.Args, "known") }, "the registry knows a request")
	}
	for i, arg := range g.c.Args {
		others := []string{arg + "x"}
		if n, err := strconv.ParseInt(arg, 10, 64); err == nil {
			others = g.otherNumbers(n)
		} else if strings.HasPrefix(arg, `["`) {
			others = []string{`["x` + arg[2:]}
		} else if arg == "reserving_registry" {
			others = []string{"registry", "trust", "none"}
		}
		for _, other := range others {
			g.add(func(c *scriptCase) { c.Args[i] = other }, "argument", strconv.Itoa(i+1), other)
		}
	}
}

// changeTogether changes several places at once, so that these still agree with each other.
func (g *changer) changeTogether() {
	everywhere := func(old, with string) {
		g.add(func(c *scriptCase) { c.replace(old, with) }, "replace everywhere", old, with)
	}
	everywhere(g.history, g.history[1:])
	everywhere(g.history, g.history[1:]+"x")
	everywhere(`"released"`, `"expired"`)
	everywhere(`"released"`, `"active"`)
	everywhere(`"fencing_token":"`, `"fencing_token":"9`)
	everywhere("commit_second", "commit_first")
	for _, other := range []string{"0" + g.c.Args[0], g.c.Now, "9000000000000"} {
		everywhere(g.c.Args[0], other) // the generation
	}
	g.add(func(c *scriptCase) { c.replace("format 3", "format 2"); c.setField(g.marker, "format", "2") }, "format", "2")
	g.changeTimesOfLease()
	for i, arg := range g.c.Args {
		if words := strings.Split(arg, " "); words[0] == "1" && len(words) > 7 {
			// A receipt and its entry get another position, token or time. The store never writes an invalid receipt.
			for at := 1; at < 6; at++ {
				n, _ := strconv.ParseInt(words[at], 10, 64)
				for _, other := range slices.DeleteFunc(g.otherNumbers(n), func(s string) bool { return s == "0" }) {
					everywhere(arg, strings.Join(slices.Concat(words[:at], []string{other}, words[at+1:]), " "))
				}
			}
		}
		for _, proved := range []string{"jobs", "watched", g.history} {
			if arg == "reserving_registry" && i+1 < len(g.c.Args) {
				g.add(func(c *scriptCase) { c.Args[i+1] = g.history; c.replace("jobs", proved) }, "registered lease", proved)
			}
		}
	}
}

// changeTimesOfLease changes a time of the lease in its record and in its receipt. No script packs an invalid record.
func (g *changer) changeTimesOfLease() {
	const first, ttl, life = 15, 18, 19 // the places in a record of acquired_at and of the durations
	at := slices.IndexFunc(g.c.Args, func(arg string) bool { return strings.Contains(arg, "\x00") })
	if at < 0 {
		return
	}
	key := strings.TrimSuffix(g.marker, "marker") + "lease:" + g.c.Args[3]
	for i, field := range []string{"acquired_at", "renewed_at", "expires_at"} {
		for _, other := range g.otherTimes() {
			record := strings.Split(g.c.Args[at], "\x00")
			record[first+i] = other
			number := func(place int) int64 { n, _ := strconv.ParseInt(record[place], 10, 64); return n }
			acquired, renewed, expires := number(first), number(first+1), number(first+2)
			if acquired <= renewed && renewed < expires && expires <= min(renewed+number(ttl), acquired+number(life)) {
				g.add(func(c *scriptCase) { c.Args[at] = strings.Join(record, "\x00"); c.setField(key, field, other) }, "lease and receipt", field, other)
			}
		}
	}
}

// replace replaces a text in all items and arguments.
func (c *scriptCase) replace(old, with string) {
	each := func(items []string) []string {
		for i := range items {
			items[i] = strings.ReplaceAll(items[i], old, with)
		}
		return items
	}
	c.Args = each(c.Args)
	for name, key := range c.State {
		c.edit(name, key.Kind, each)
	}
}
