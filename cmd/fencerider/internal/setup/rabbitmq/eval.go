package rabbitmq

import (
	"bytes"
	"cmp"
	"compress/zlib"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// The Erlang code in this package runs inside the broker, through `rabbitmqctl eval`. It only reads
// state and makes individual changes, and leaves the planning to Go. Debian's rabbitmqctl passes
// the code through a second shell, so the code must not contain backslashes, backquotes or dollar
// signs, and all names are encoded as byte values or base64.

// programTemplate is the Erlang program that wraps the steps of one rabbitmqctl call. It defines
// VHost, Actor, Get, Resource and Say for the steps to use. Say prints one row per line: the row's
// kind and its base64-encoded fields, separated by commas. The program switches its group leader to
// keep the broker's log messages out of the output.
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

// row is one line of output that an Erlang step printed with the Say function of [programTemplate].
type row struct {
	kind   string
	fields []string
}

// parseRow decodes one line of `rabbitmqctl eval` output. It returns false for lines that aren't
// rows, such as Erlang warnings.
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

// field returns the row's i-th field, or "" if the row has too few fields.
func (r row) field(i int) string {
	if i >= len(r.fields) {
		return ""
	}
	return r.fields[i]
}

// refusedError is the reason that an Erlang step gave when it threw {refused, Reason} because
// RabbitMQ refused a change.
type refusedError string

func (e refusedError) Error() string { return string(e) }

// call runs Erlang steps in a single `rabbitmqctl eval`. It returns the rows that they printed,
// even on error.
func (c Ctl) call(ctx context.Context, vhost string, steps ...string) (rows []row, err error) {
	scoped := make([]string, len(steps))
	for i, step := range steps {
		scoped[i] = "(fun() -> " + step + " end)()" // gives each step its own variable scope
	}
	// Fail unless the final "finished" row is printed. Truncated output could be missing an
	// existing policy, which the plan would then override.
	result := errNoResult
	err = c.eval(ctx, func(line string) {
		switch r, isRow := parseRow(line); {
		case !isRow:
		case r.kind == "finished":
			result = nil
		case r.kind == "stopped":
			result = errors.New("RabbitMQ is stopped or is still starting")
		case r.kind == "novhost":
			result = fmt.Errorf("RabbitMQ has no virtual host %s; check the VHOST environment variable", vhost)
		case r.kind == "refused":
			result = refusedError(oneLine(r.field(0)))
		case r.kind == "crash":
			result = fmt.Errorf("rabbitmqctl eval failed inside RabbitMQ: %s. %s", oneLine(r.field(0)), managementHint)
		default:
			rows = append(rows, r)
		}
	}, fmt.Sprintf(programTemplate, erlangBinaries(vhost), strings.Join(scoped, ", ")))
	return rows, cmp.Or(err, result)
}

// erlangList formats strings as an Erlang expression that decodes a list of binaries from base64.
// A long list is compressed, because the whole program must fit in one command-line argument.
// Standard input doesn't reach rabbitmqctl through every wrapper, and several arguments wouldn't
// help, because Debian's wrapper joins them into one.
func erlangList(texts []string) string {
	const maxUncompressed = 1 << 10
	var packed []byte
	for _, text := range texts {
		packed = append(binary.BigEndian.AppendUint32(packed, uint32(len(text))), text...)
	}
	if len(packed) > maxUncompressed {
		var compressed bytes.Buffer
		w := zlib.NewWriter(&compressed)
		_, _ = w.Write(packed) // writing to a buffer can't fail
		_ = w.Close()
		return fmt.Sprintf("[Item || <<ItemSize:32, Item:ItemSize/binary>> <= zlib:uncompress(base64:decode(%q))]",
			base64.StdEncoding.EncodeToString(compressed.Bytes()))
	}
	encoded := make([]string, len(texts))
	for i, text := range texts {
		encoded[i] = strconv.Quote(base64.StdEncoding.EncodeToString([]byte(text)))
	}
	return "lists:map(fun base64:decode/1, [" + strings.Join(encoded, ",") + "])"
}
