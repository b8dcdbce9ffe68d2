package rabbitmq

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/couch/client"
)

const replyTime = 2 * time.Minute

// Admin is a way to administer a broker.
type Admin interface {
	export(ctx context.Context) (*Definitions, error)
	add(ctx context.Context, d Definitions) error
	deletePolicy(ctx context.Context, vhost, name string) error
	// matches lets the broker evaluate a pattern.
	matches(ctx context.Context, pattern, name string) (bool, error)
}

// Control is rabbitmqctl.
type Control struct {
	// Line is a command such as "sudo rabbitmqctl". Spaces separate its words.
	Line    string
	Environ []string
	// Stderr gets the program's own diagnosis.
	Stderr io.Writer
}

// Command returns the program with further arguments. It stays in the foreground, where sudo can ask for its password.
func (c Control) Command(ctx context.Context, args ...string) *exec.Cmd {
	words := slices.Concat(strings.Fields(c.Line), args)
	if path, err := exec.LookPath(words[0]); err == nil && namesNoInterpreter(path) {
		words = slices.Concat([]string{"bash", path}, words[1:])
	}
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Env, cmd.Stderr, cmd.WaitDelay = c.Environ, c.Stderr, time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // sudo passes this signal on
	return cmd
}

// namesNoInterpreter reports whether a program is a script without "#!", which a shell runs and the kernel refuses.
func namesNoInterpreter(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	head, _ := io.ReadAll(io.LimitReader(file, 80))
	isBinary := slices.Contains(head, 0)
	return !isBinary && !bytes.HasPrefix(head, []byte("#!"))
}

// ErrNoControl says that rabbitmqctl is missing, or does not reach a broker.
var ErrNoControl = errors.New("rabbitmqctl has failed; --rabbitmqctl or RABBITMQCTL must reach a running RabbitMQ, as in 'sudo rabbitmqctl'")

// boundedBuffer refuses more than a response of the management API may have.
type boundedBuffer struct{ data []byte }

var errTooLarge = fmt.Errorf("the definitions of RabbitMQ have more than %d MiB; see docs/setup.md#by-hand", client.MaxResponse>>20)

func (b *boundedBuffer) Write(p []byte) (int, error) {
	if b.data = append(b.data, p...); len(b.data) > client.MaxResponse {
		return 0, errTooLarge
	}
	return len(p), nil
}

func (c Control) export(ctx context.Context) (*Definitions, error) {
	var out boundedBuffer
	cmd := c.Command(ctx, "export_definitions", "-")
	cmd.Stdout = &out
	err := cmd.Run()
	if len(out.data) > client.MaxResponse {
		return nil, errTooLarge
	}
	// Erlang prints its warnings before the definitions.
	start := max(0, bytes.Index(out.data, []byte(`{"`)))
	var d Definitions
	if err != nil || json.NewDecoder(bytes.NewReader(out.data[start:])).Decode(&d) != nil {
		return nil, fmt.Errorf("%w. Without it, name --rabbitmq-management-url", ErrNoControl)
	}
	return &d, nil
}

func (c Control) add(ctx context.Context, d Definitions) error {
	input, _ := json.Marshal(d) // the types have an encoding
	hasSecrets := len(d.Users) > 0
	if (hasSecrets || !c.hasOptions()) && c.importInput(ctx, input) {
		return nil
	}
	if !hasSecrets && c.importArgument(ctx, input) {
		return nil
	}
	return errors.New("rabbitmqctl has not imported the changes. It must get standard input, as with docker exec -i, and no option; " +
		"RABBITMQ_NODENAME names another node. If it does, RabbitMQ's log has the reason, such as a wrong regular expression")
}

// hasOptions reports whether the line gives rabbitmqctl an option, with which it reads no standard input in RabbitMQ 4.2.
func (c Control) hasOptions() bool {
	_, rest, _ := strings.Cut(c.Line, "rabbitmqctl ")
	return strings.HasPrefix(strings.TrimSpace(rest), "-")
}

// importInput sends definitions through standard input, so that no list of processes shows a password. An error could repeat one.
func (c Control) importInput(ctx context.Context, definitions []byte) bool {
	cmd := c.Command(ctx, "import_definitions")
	cmd.Stdin, cmd.Stderr = bytes.NewReader(definitions), nil
	return cmd.Run() == nil
}

// importArgument serves a rabbitmqctl without standard input, which dead-letters.sh accepts, too. It calls the internal
// function behind import_definitions.
func (c Control) importArgument(ctx context.Context, definitions []byte) bool {
	call := fmt.Sprintf("ok = rabbit_definitions:import_raw(%s).", erlangBinary(definitions))
	cmd := c.Command(ctx, "eval", call)
	cmd.Stderr = nil
	return cmd.Run() == nil
}

func (c Control) deletePolicy(ctx context.Context, vhost, name string) error {
	if c.Command(ctx, "clear_policy", "-p", vhost, name).Run() != nil {
		return fmt.Errorf("rabbitmqctl has not removed the policy %s", name)
	}
	return nil
}

func (c Control) matches(ctx context.Context, pattern, name string) (bool, error) {
	call := fmt.Sprintf("{result, re:run(%s, %s, [{capture, none}])}.", erlangBinary([]byte(name)), erlangBinary([]byte(pattern)))
	var out boundedBuffer
	cmd := c.Command(ctx, "eval", call)
	cmd.Stdout = &out
	if cmd.Run() != nil || !bytes.Contains(out.data, []byte("{result,")) {
		return false, errors.New("rabbitmqctl eval has failed")
	}
	return bytes.Contains(out.data, []byte("{result,match}")), nil
}

// erlangBinary returns an expression for any bytes.
func erlangBinary(data []byte) string {
	return fmt.Sprintf("base64:decode(%q)", base64.StdEncoding.EncodeToString(data))
}

// Management is the management API. The URL of API has an administrator's login.
type Management struct {
	API     client.Couch
	Address diagnose.Server
}

func (m Management) explain(ctx context.Context, err error) error {
	switch status, _ := client.Refusal(err); {
	case err == nil:
		return nil
	case status == 0:
		return m.Address.Unreachable(context.WithoutCancel(ctx), err)
	case status == http.StatusUnauthorized:
		return fmt.Errorf("the management API refuses %s: the password is wrong, or the user lacks the tag administrator", m.API.URL.User.Username())
	case status == http.StatusNotFound:
		return fmt.Errorf("%s does not lead to the root of RabbitMQ's management API", m.Address.Setting)
	default:
		return fmt.Errorf("the management API has answered %d; RabbitMQ's log has the reason", status)
	}
}

func (m Management) export(ctx context.Context) (*Definitions, error) {
	var d Definitions
	return &d, m.explain(ctx, m.API.DoJSON(ctx, http.MethodGet, "/api/definitions", nil, &d))
}

func (m Management) add(ctx context.Context, d Definitions) error {
	return m.explain(ctx, m.API.DoJSON(ctx, http.MethodPost, "/api/definitions", d, nil))
}

func (m Management) deletePolicy(ctx context.Context, vhost, name string) error {
	return m.explain(ctx, m.API.DoJSON(ctx, http.MethodDelete, "/api/policies/"+url.PathEscape(vhost)+"/"+url.PathEscape(name), nil, nil))
}

func (Management) matches(context.Context, string, string) (bool, error) {
	return false, errors.New("the management API cannot evaluate it; simplify that pattern, or use rabbitmqctl")
}
