package rabbitmq

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// The Erlang in this package runs inside the broker, through `rabbitmqctl eval`. It only reads
// facts and makes single changes. Debian's rabbitmqctl passes it through a second shell, so it must
// contain no backslash, backquote or dollar sign, and all names travel as numbers or in base64.

// programTemplate wraps the steps of one call. It gives them VHost, Actor, Get, Resource, and Say, which
// prints rows: a kind and its fields in base64, separated by commas. The group leader is changed
// because the broker's log lines would otherwise be printed, too.
const programTemplate = `Terminal = group_leader(),
group_leader(whereis(init), self()),
VHost = %s,
Actor = <<"fencerider">>,
Get = fun proplists:get_value/2,
Resource = fun(OfKind, WithName) -> rabbit_misc:r(VHost, OfKind, WithName) end,
Text = fun(Term) when is_binary(Term) -> Term;
  (Term) -> unicode:characters_to_binary(io_lib:format("~0tP", [Term, 20])) end,
Say = fun(Rows) -> io:put_chars(Terminal, iolist_to_binary(
  [[atom_to_list(Kind), [[",", base64:encode(Text(F))] || F <- Fields], 10] || [Kind | Fields] <- Rows]))
end,
case rabbit:is_running() andalso {vhost, rabbit_vhost:exists(VHost)} of
  false -> Say([[stopped, VHost]]);
  {vhost, false} -> Say([[novhost, VHost]]);
  {vhost, true} -> try %s, Say([[finished, VHost]])
  catch throw:{refused, Reason} -> Say([[refused, unicode:characters_to_binary(Reason)]]); _:Crash -> Say([[crash, Crash]]) end
end.`

// row is one line that a step has printed with Say.
type row struct {
	kind   string
	fields []string
}

// parseRow decodes a line of output. Erlang prints its warnings there, too.
func parseRow(line string) (r row, isRow bool) {
	if !dataLine.MatchString(line) {
		return r, false
	}
	parts := strings.Split(line, ",")
	r.kind = parts[0]
	for _, part := range parts[1:] {
		field, err := base64.StdEncoding.DecodeString(part)
		if err != nil {
			return r, false
		}
		r.fields = append(r.fields, string(field))
	}
	return r, true
}

// field returns an empty text for a field that the row lacks.
func (r row) field(i int) string {
	if i >= len(r.fields) {
		return ""
	}
	return r.fields[i]
}

// refusedError is the reason of a step that has thrown {refused, Reason}.
type refusedError string

func (e refusedError) Error() string { return string(e) }

// call runs steps of Erlang in one `rabbitmqctl eval`, and returns their rows, also with an error.
func (c Ctl) call(ctx context.Context, vhost string, steps ...string) (rows []row, err error) {
	scoped := make([]string, len(steps))
	for i, step := range steps {
		scoped[i] = "(fun() -> " + step + " end)()" // each step has its own variables
	}
	// Without the last row, a missing row could be a policy that a plan would then override.
	result := errNoResult
	err = c.eval(ctx, func(line string) {
		switch r, isRow := parseRow(line); {
		case !isRow:
		case r.kind == "finished":
			result = nil
		case r.kind == "stopped":
			result = errors.New("RabbitMQ is stopped, or still starts")
		case r.kind == "novhost":
			result = fmt.Errorf("there is no virtual host %s; check VHOST", vhost)
		case r.kind == "refused":
			result = refusedError(oneLine(r.field(0)))
		case r.kind == "crash":
			result = fmt.Errorf("rabbitmqctl eval has failed in RabbitMQ: %s. %s", oneLine(r.field(0)), managementHint)
		default:
			rows = append(rows, r)
		}
	}, fmt.Sprintf(programTemplate, erlangBinaries(vhost), strings.Join(scoped, ", ")))
	return rows, cmp.Or(err, result)
}

// erlangList writes a list of binaries. It is a third as long as [erlangBinaries], which matters
// because a program is one argument, and Linux limits an argument to 128 KiB.
func erlangList(texts []string) string {
	encoded := make([]string, len(texts))
	for i, text := range texts {
		encoded[i] = strconv.Quote(base64.StdEncoding.EncodeToString([]byte(text)))
	}
	return "lists:map(fun base64:decode/1, [" + strings.Join(encoded, ",") + "])"
}
