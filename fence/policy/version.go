package policy

import (
	"errors"
	"fmt"
)

// latestVersion is the newest version of the policy file format, which has better defaults. Version
// 1 is still in use, so the meaning of version 1 files must not change.
const latestVersion = 2

// Changes describes how a policy file would behave differently if it were upgraded to the latest
// format version, with one line per affected rule and field. The result is empty if the file
// already uses the latest version. The file must be valid.
func Changes(data []byte, o ParseOptions) ([]string, error) {
	now, err := Parse(data, o)
	if err != nil || now.version == latestVersion {
		return nil, err
	}
	o.version = latestVersion
	next, err := Parse(data, o)
	if e, ok := errors.AsType[*ParseError](err); ok {
		for i, problem := range e.Problems {
			e.Problems[i] = "the file would be invalid: " + problem
		}
		return e.Problems, nil
	} else if err != nil {
		return nil, err
	}
	var out []string
	if path := next.couch.stamp; path != now.couch.stamp {
		out = append(out, fmt.Sprintf("couch.stamp: %s would be a nested path instead of a single field name; "+
			"write %s to keep the current field", path, now.couch.stamp))
	}
	for i, r := range now.rabbit.acks {
		later := next.rabbit.acks[i]
		report := func(key, before, after string) {
			if r.onDelivery && before != after {
				out = append(out, fmt.Sprintf("%s: %s would default to %s instead of %s", r.at, key, after, before))
			}
		}
		report("on_loss", ifElse(r.keepChannel, "requeue", "close"), ifElse(later.keepChannel, "requeue", "close"))
		report("per_target", ifElse(r.onePerKey, "one", "many"), ifElse(later.onePerKey, "one", "many"))
		report("unidentified", r.unidentified.String(), later.unidentified.String())
	}
	return out, nil
}

// ifElse returns yes if set is true, and no otherwise.
func ifElse(set bool, yes, no string) string {
	if set {
		return yes
	}
	return no
}
