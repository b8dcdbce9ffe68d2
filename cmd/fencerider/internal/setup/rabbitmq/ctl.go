package rabbitmq

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/starintel/fencerider/proxy/display"
)

// Ctl administers RabbitMQ through rabbitmqctl. Like the scripts in deploy/rabbitmq, it uses only
// invocations that work on every RabbitMQ version:
//
//   - It doesn't export or import definitions, because both fail on some healthy brokers.
//   - It passes no options to add_user, because RabbitMQ 3.12 and later then don't read the
//     password from standard input.
//   - It sends Erlang programs as a single line, with patterns and queue names encoded as byte
//     values or base64. Debian's rabbitmqctl, sudo -i and ssh all pass arguments through a second
//     shell, which would corrupt them otherwise.
type Ctl struct {
	// Line is the command that runs rabbitmqctl, such as "sudo rabbitmqctl". It is split at
	// whitespace, with no support for quoting.
	Line    string
	Environ []string
}

// command builds the rabbitmqctl command with the given arguments. The process runs in the
// foreground process group, so that sudo can prompt for a password.
func (c Ctl) command(ctx context.Context, args ...string) *exec.Cmd {
	words := strings.Fields(c.Line)
	if slices.ContainsFunc(words, isSSH) {
		args = quoteForShell(args)
	}
	words = append(words, args...)
	if path, err := exec.LookPath(words[0]); err == nil && lacksShebang(path) {
		words = slices.Concat([]string{"bash", path}, words[1:])
	}
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Env, cmd.WaitDelay = c.Environ, time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // sudo forwards SIGTERM to its child
	return cmd
}

// maxArgument limits the size of an Erlang program. Linux allows 128 KiB in a single command-line
// argument, and wrappers such as Debian's need some of that for their quoting.
const maxArgument = 120 << 10

// eval runs an Erlang program with `rabbitmqctl eval`, and passes every line of output to the
// callback each.
//
// If rabbitmqctl is a wrapper script that calls ssh, the remote shell reports a syntax error at the
// program's first parenthesis, without having run anything. eval then retries with the program
// shell-quoted.
func (c Ctl) eval(ctx context.Context, each func(line string), program string) error {
	const syntaxErrorOfShell = 2
	line, hasRun := strings.TrimSpace(lineBreakAndComments.ReplaceAllString(program, " ")), false
	if len(line) >= maxArgument {
		return fmt.Errorf("the request for rabbitmqctl is %d KiB, but a command-line argument must be under %d KiB. "+
			"Pass fewer queues at a time, or use --rabbitmq-management-url", len(line)>>10, maxArgument>>10)
	}
	err := c.run(ctx, "", func(said string) { hasRun = true; each(said) }, "eval", line)
	if exit, failed := errors.AsType[*exec.ExitError](err); failed && exit.ExitCode() == syntaxErrorOfShell && !hasRun {
		return c.run(ctx, "", each, "eval", display.ShellQuoted(line))
	}
	return err
}

// lineBreakAndComments matches a line break in Erlang source, along with any indentation and
// comment lines that follow it.
var lineBreakAndComments = regexp.MustCompile(`\n(\s|%%.*)*`)

// isSSH reports whether a word of a command line is the ssh program. ssh passes its arguments
// through a remote shell, so they need quoting.
func isSSH(word string) bool { return filepath.Base(word) == "ssh" }

func quoteForShell(args []string) (quoted []string) {
	for _, arg := range args {
		quoted = append(quoted, display.ShellQuoted(arg))
	}
	return quoted
}

// lacksShebang reports whether the file at path is a script without a "#!" line. A shell can run
// such a script, but the kernel refuses to execute it directly.
func lacksShebang(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	head, _ := io.ReadAll(io.LimitReader(file, 80))
	isBinary := slices.Contains(head, 0)
	return !isBinary && !bytes.HasPrefix(head, []byte("#!"))
}

// managementHint is appended to rabbitmqctl errors to suggest the management API instead. It must
// end with the flag name, because callers append " or --rabbitmq-user".
const managementHint = "To work without rabbitmqctl, pass --rabbitmq-management-url"

// ErrCtlUnavailable means that rabbitmqctl can't be run or can't connect to the broker.
var ErrCtlUnavailable = errors.New("set --rabbitmqctl or RABBITMQCTL to a command that can connect to a running RabbitMQ, " +
	"such as 'sudo rabbitmqctl'. " + managementHint)

var errNoResult = fmt.Errorf("rabbitmqctl eval printed no result; %w", ErrCtlUnavailable)

// dataLine matches an output line that encodes a [row]. Such lines are left out of error messages.
var dataLine = regexp.MustCompile(`^[a-z]+,\S`)

// prefixBuffer is an io.Writer that stores the first 2,000 bytes written to it and discards the
// rest.
type prefixBuffer []byte

func (h *prefixBuffer) Write(p []byte) (int, error) {
	const size = 2000
	*h = append(*h, p[:min(len(p), size-len(*h))]...)
	return len(p), nil
}

// rejectionExitCodes lists the exit codes that mean rabbitmqctl did run, but refused its input or
// reported an error from the broker.
var rejectionExitCodes = []int{64, 65, 67, 70}

// run runs a rabbitmqctl subcommand with password on its standard input, and passes every non-empty
// line of output to the callback each. On failure, the error includes rabbitmqctl's message with
// the password redacted.
func (c Ctl) run(ctx context.Context, password string, each func(line string), args ...string) error {
	const maxLine = 32 << 20 // each line holds a single policy, argument or permission
	var reason prefixBuffer
	cmd, last := c.command(ctx, args...), ""
	cmd.Stdin, cmd.Stderr = strings.NewReader(password), &reason
	output, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		// Close the pipe when ctx is cancelled, because the child of a wrapper script can outlive
		// the wrapper and hold the pipe open.
		defer context.AfterFunc(ctx, func() { _ = output.Close() })()
		lines := bufio.NewScanner(output)
		for lines.Buffer(nil, maxLine); lines.Scan(); {
			if line := lines.Text(); line != "" {
				each(line)
				if !dataLine.MatchString(line) {
					last = line
				}
			}
		}
		_ = output.Close() // unblocks the process if scanning stopped at an oversized line
		err = errors.Join(cmd.Wait(), lines.Err())
	}
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	said := strings.TrimSpace(string(reason) + "\n" + last)
	if password != "" {
		said = strings.ReplaceAll(said, password, "PASSWORD")
	}
	err = fmt.Errorf("rabbitmqctl %s failed (%w)%s", args[0], err, strings.TrimSuffix(": "+reasonIn(said), ": "))
	switch {
	case !slices.Contains(rejectionExitCodes, cmd.ProcessState.ExitCode()):
		return fmt.Errorf("%w; %w", err, ErrCtlUnavailable)
	case args[0] == "eval":
		return fmt.Errorf("%w. %s", err, managementHint)
	}
	return err
}

// errorParagraph matches the paragraph of rabbitmqctl's output that states the error, without the
// pages of diagnostics that can follow.
var errorParagraph = regexp.MustCompile(`(?m)^Error\b(.*:\n+)?.*(\n.+)*`)

// reasonIn extracts a one-line error message from the output of a failed rabbitmqctl command.
func reasonIn(output string) string {
	reason := cmp.Or(errorParagraph.FindString(output), output)
	reason, _, _ = strings.Cut(reason, " Please see diagnostics")
	return strings.TrimSuffix(oneLine(reason), ".")
}

// oneLine collapses all whitespace in text to single spaces, and truncates the result to 300
// characters.
func oneLine(text string) string {
	return fmt.Sprintf("%.300s", strings.Join(strings.Fields(text), " "))
}

func ignore(string) {}

// erlangBinaries formats strings as comma-separated Erlang binaries of byte values, such as
// <<97,98>>, so that they need no quoting or escaping.
func erlangBinaries(texts ...string) string {
	binaries := make([]string, len(texts))
	for i, text := range texts {
		binaries[i] = strings.NewReplacer("[", "<<", "]", ">>", " ", ",").Replace(fmt.Sprintf("%d", []byte(text)))
	}
	return strings.Join(binaries, ",")
}

// permissionsProgram is an Erlang program that checks that a virtual host exists, and then prints
// all permissions in base64. `rabbitmqctl list_permissions` isn't used because it prints in the
// locale's encoding, which can lose characters.
const permissionsProgram = `case rabbit_vhost:exists(%s) of
  false -> no_such_vhost;
  true ->
    Fields = fun(Row) -> [base64:encode(proplists:get_value(Name, Row)) || Name <- [user, vhost, configure, write, read]] end,
    [io:format("permission,~s,~s,~s,~s,~s~n", Fields(Row)) || Row <- rabbit_auth_backend_internal:list_permissions()],
    ok
end.`

// readUsers returns the broker's users and their permissions. It fails if the virtual host doesn't
// exist.
func (c Ctl) readUsers(ctx context.Context, b Broker, vhost string) (*Definitions, error) {
	var d Definitions
	err := b.withTimeout(ctx, func(ctx context.Context) error {
		return c.run(ctx, "", func(line string) {
			name, _, _ := strings.Cut(line, "\t")
			d.Users = append(d.Users, account{Name: name})
		}, "list_users", "-q", "--no-table-headers")
	})
	if err != nil {
		return nil, err
	}

	// Fail unless the program's final "ok" is printed. Truncated output could be missing an
	// existing permission, which setup would then overwrite.
	result := errNoResult
	err = b.withTimeout(ctx, func(ctx context.Context) error {
		return c.eval(ctx, func(line string) {
			if m, isPermission := parsePermission(line); isPermission {
				d.Permissions = append(d.Permissions, m)
			} else if line == "no_such_vhost" {
				result = noVHost(vhost)
			} else if line == "ok" {
				result = nil
			}
		}, fmt.Sprintf(permissionsProgram, erlangBinaries(vhost)))
	})
	return &d, cmp.Or(err, result)
}

// parsePermission parses one line printed by permissionsProgram. It returns false for other lines,
// such as Erlang warnings.
func parsePermission(line string) (m permission, isPermission bool) {
	fields := strings.Split(line, ",")
	if len(fields) != 6 || fields[0] != "permission" {
		return m, false
	}
	for i, into := range []*string{&m.User, &m.VHost, &m.Configure, &m.Write, &m.Read} {
		text, err := base64.StdEncoding.DecodeString(fields[i+1])
		if err != nil {
			return m, false
		}
		*into = string(text)
	}
	return m, true
}

// addUsers creates the planned users and sets their permissions. The returned plan has an output
// line for each user that was created, even if an error occurs later.
func (c Ctl) addUsers(ctx context.Context, b Broker, added Definitions) (made *plan, err error) {
	made = &plan{}
	for _, u := range added.Users {
		add := func(ctx context.Context) error { return c.run(ctx, u.Password, ignore, "add_user", u.Name) }
		if err := b.withTimeout(ctx, add); err != nil {
			return made, fmt.Errorf("%w\nthe user %s was not created. rabbitmqctl reads the password from standard input, "+
				"so the command must forward standard input (as docker exec -i does) and must not pass options to rabbitmqctl. "+
				"To select another node, set RABBITMQ_NODENAME", err, u.Name)
		}
		made.logUserCreated(u.Name)
	}
	for _, m := range added.Permissions {
		texts := erlangBinaries(m.User, m.VHost, m.Configure, m.Write, m.Read, "fencerider")
		permit := func(ctx context.Context) error {
			return c.eval(ctx, ignore, "ok = rabbit_auth_backend_internal:set_permissions("+texts+").")
		}
		err := b.withTimeout(ctx, permit)
		if err != nil && m.isTooLong() && strings.Contains(err.Error(), "invalid_regexp") {
			err = fmt.Errorf("RabbitMQ refused the permissions of the user %s: %w", m.User, errPatternTooLong)
		}
		if err != nil {
			return made, err
		}
	}
	return made, nil
}
