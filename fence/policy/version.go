package policy

import (
	"errors"
	"fmt"
)

// latestVersion is the version of policy files that has the better defaults. Version 1 keeps
// its meaning, since files of it are in use.
const latestVersion = 2

// Changes lists how a file of an earlier version would behave differently under the latest
// one: a line for each rule and key. It is empty for a file of the latest version. The file
// must be valid.
func Changes(data []byte, o ParseOptions) ([]string, error) {
	now, err := Parse(data, o)
	if err != nil || now.version == latestVersion {
		return nil, err
	}
	o.version = latestVersion
	next, err := Parse(data, o)
	if e, ok := errors.AsType[*ParseError](err); ok {
		for i, problem := range e.Problems {
			e.Problems[i] = "refused, " + problem
		}
		return e.Problems, nil
	} else if err != nil {
		return nil, err
	}
	var out []string
	if path := next.couch.stamp; path != now.couch.stamp {
		out = append(out, fmt.Sprintf("couch.stamp: the path %s instead of one field; write %s to keep the field", path, now.couch.stamp))
	}
	for i, r := range now.rabbit.acks {
		later := next.rabbit.acks[i]
		tell := func(key, before, after string) {
			if r.onDelivery && before != after {
				out = append(out, fmt.Sprintf("%s: %s: %s instead of %s", r.at, key, after, before))
			}
		}
		tell("on_loss", ifElse(r.keepChannel, "requeue", "close"), ifElse(later.keepChannel, "requeue", "close"))
		tell("per_target", ifElse(r.onePerKey, "one", "many"), ifElse(later.onePerKey, "one", "many"))
		tell("unidentified", r.unidentified.String(), later.unidentified.String())
	}
	return out, nil
}

// ifElse is the word of the policy file for a switch.
func ifElse(set bool, yes, no string) string {
	if set {
		return yes
	}
	return no
}
