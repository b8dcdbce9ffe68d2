package observe

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// play runs a script with one step a line. A % in it stands for a text.
func (w *worker) play(script, text string) {
	for line := range strings.Lines(strings.ReplaceAll(script, "%", text)) {
		switch step := strings.Fields(line); step[0] {
		case "job":
			w.job(step[1])
		case "write":
			w.write(step[1], step[2], step[3])
		case "publish":
			w.publish(step[1], step[2], step[3])
		case "ack":
			w.Acknowledge(0, true)
		case "celery":
			w.next.Headers = map[string]string{"task": "t", "id": "id" + text, "retries": "0"}
		case "header":
			w.next.Headers = map[string]string{step[1]: step[2]}
		case "key":
			w.next.RoutingKey = step[1]
		case "auto-ack":
			w.next.AutoAck = true
		case "no-prefetch":
			w.next.NoPrefetch = true
		case "stamped":
			w.o.Document("db", step[1], nil, w.policy.Complete(leaseclient.Identity{TargetID: step[2]}).LockKey())
		case "index":
			w.o.Endpoint("db", policy.EndpointIndex)
		}
	}
}

// suggested returns the suggestion for some rounds of a script. Further rounds must pass under it, and it must have no content.
func suggested(t *testing.T, script string, rounds int) string {
	t.Helper()
	w := newWorker(t, "")
	for n := range rounds {
		w.play(script, "secret"+string(rune('a'+n)))
	}
	text := w.o.opts.Traffic.Suggest()
	w = newWorker(t, text)
	for n := range rounds {
		w.play(script, fmt.Sprint("other", n))
	}
	if len(w.refused) > 0 || strings.Contains(text, "secret") {
		t.Fatalf("refused %v\n%s\n%s", w.refused, script, text)
	}
	return text
}

func TestSuggestionFitsTheWorker(t *testing.T) {
	for name, c := range map[string]struct{ script, has, lacks string }{
		"among decoys": {`job {"job_id":"j%","kind":"k%","tenant_id":"acme","page":{"url":"https://%/"}}
			write db j% {"job_id":"j%","kind":"k%","tenant_id":"acme","source":"https://%/"}`, `"{any:body.page.url}"}|"{any:doc.source}"}`, "GUESS:"},
		"with two candidates": {`job {"url":"u%","host":"h%"}
			write db u% {"host":"h%"}`, "could also be body.host", "WEAK:"},
		"in a header":      {"header x-order %\njob pickled\npublish e done.% {}", `{any:header.x-order}|"done.#"|{any:routing_key[1]}`, "fence: off"},
		"in a routing key": {"key jobs.%\njob {}\nwrite db % {}", "{any:routing_key[1]}", "in_hand"},
		"with a chain of tasks": {`celery
			job [["%"],{},{}]
			write db % {"task":"id%","n":0}
			ack
			job [["result%"],{"url":"2%"},{}]
			publish celeryev task.done {"uuid":"id%"}
			write db 2% {}`, `["{any:body.1.url}", "{any:body.0.0}"]|unmatched: pass`, "celeryev"},
		"in a part of the id": {`celery
			job [["%","amount%"],{},{}]
			write db my_order:% {"amount":"amount%"}
			ack
			job [["%"],{},{}]
			write db my_order:% {"amount":"amount%","sent":1}`, `"{any:body.0.0}"}|"{any:doc._id.after(:)}"}`, "WEAK:"},
		"in a partition":          {"job [\"a-%\"]\nwrite db a-%:one {}\nwrite db a-%:two {}", "{any:doc._id.before(:)}", "in_hand"},
		"in plain text":           {"job https://%/\nwrite db page-https://%/ {}\npublish e k \"https://%/\"", `"{any:body}"}|after(-)`, "lease: in_hand"},
		"that stores an argument": {`job ["%","2%"]` + "\nwrite db r% {\"n\":\"2%\"}", "may be chance", "WEAK:"},
		"that shares nothing":     {`job {"a":1,"url":"%"}` + "\nwrite db r% {\"n\":1}", "GUESS: no write|{any:body.url}|lease: in_hand", "shared"},
		"without a prefetch":      {"no-prefetch\njob [\"%\"]\njob [\"2%\"]\npublish e k {}", "lease: in_hand", "fence: off"},
		"with several jobs":       {"job [\"%\"]\njob [\"2%\"]\npublish e k {}", "UNPROTECTED: these|several jobs", "{in_hand}"},
		"that reports a bad job":  {"job x\njob [\"%\"]\npublish e bad {}", "fence: off", "in_hand"},
		"that acknowledges early": {"job [\"%\"]\nack\nwrite db % {}", "WEAK: 4 of 4|acquire: on_write", "in_hand"},
		"with auto-ack":           {"auto-ack\njob [\"%\"]\nwrite db % {}", "with auto-ack", "on_delivery"},
		"without a queue":         {"index\nwrite db _design/a {}\nwrite db % {\"%\":1}", `{any:doc._id}|["_index"]|"_design/*"`, "acks"},
		"with a total":            {"job [\"%\"]\nwrite db % {}\nwrite db total {}", "lease: in_hand|locks: shared", "WEAK:"},
		"after a fixed target":    {"job [\"%\"]\nstamped % default", "locks: shared", "WEAK:"},
		"after the same policy":   {"job [\"%\"]\nstamped % %", "{any:doc._id}", "locks: shared"},
		"with content in names":   {`job {"url":"%"}` + "\nwrite db r% {\"%\":\"%\"}", "lease: in_hand", "WEAK:"},
	} {
		t.Run(name, func(t *testing.T) {
			text := suggested(t, c.script+"\nack", 4)
			for has := range strings.SplitSeq(c.has, "|") {
				if !strings.Contains(text, has) || strings.Contains(text, c.lacks) {
					t.Errorf("want %s and no %s in\n%s", has, c.lacks, text)
				}
			}
		})
	}
}

func TestSuggestionFromOneJobIsAGuess(t *testing.T) {
	text := suggested(t, `job {"actor":"a","_id":"%"}`+"\n"+`publish e k {"actor":"a","parent_id":"%"}`, 1)
	if !strings.Contains(text, "may be chance") || !strings.Contains(text, "{any:body._id}") {
		t.Error(text)
	}
}

func TestSuggestionPassesForRandomWorkers(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 9))
	one := func(of ...string) string { return of[r.IntN(len(of))] }
	body := func() string {
		return fmt.Sprintf(`{%q:%q,%q:%q}`, one("url", "id", "a"), one("%", "2%", "c"), one("b", "type", "job_id"), one("%", "3%", "c"))
	}
	for range 300 {
		var script strings.Builder
		for range 2 + r.IntN(5) {
			script.WriteString(one("job "+body(), "ack", "write db "+one("% ", "2% ", "c ")+body(), "publish e "+one("a ", "a.b ", "a.42% ")+body()) + "\n")
		}
		suggested(t, script.String()+"ack", 3)
	}
}

func FuzzSuggestionIsAValidPolicy(f *testing.F) {
	f.Add("a*: \"b\\", "a..*.#", `{"$a":[{"é":"x"}],"b.c":"x"}`)
	f.Add("${a}", "", `[-0, 1e3, "\ud800"]`)
	f.Fuzz(func(t *testing.T, name, key, body string) {
		w := newWorker(t, "")
		name, key = name[:min(len(name), 200)], key[:min(len(key), 255)]
		w.next.Queue, w.next.Headers = "q"+name, map[string]string{name: key}
		w.job(body)
		w.write(name, key, body)
		w.publish(name, key, body)
		newWorker(t, w.o.opts.Traffic.Suggest())
	})
}
