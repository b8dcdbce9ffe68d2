// Package password reads an administrator's password from a file or the terminal. Unlike a
// command-line argument, such a password doesn't appear in process listings.
package password

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/starintel/fencerider/config"
)

const (
	maxLength     = 64 << 10
	promptTimeout = 5 * time.Minute
)

// Source specifies where to read a password from.
type Source struct {
	// File is the path of the password file, and Flag is the command-line flag that sets it, for
	// use in messages. If File is empty, the user is prompted on the terminal.
	Flag, File string
	Prompts    io.Writer
}

// Read returns the first line of the password file, or prompts for the password if no file is set.
func (s Source) Read(ctx context.Context, server, user string) (string, error) {
	if s.File == "" {
		return s.prompt(ctx, fmt.Sprintf("Password for %s at %s: ", user, server))
	}
	// Use os.Stdin directly instead of opening /dev/stdin. In a container, standard input may be a
	// pipe owned by another user, which this process isn't permitted to reopen.
	file, err := os.Stdin, error(nil)
	if s.File != "/dev/stdin" {
		if file, err = os.Open(s.File); err != nil {
			return "", fmt.Errorf("cannot read the password file given with %s", s.Flag)
		}
		defer func() { _ = file.Close() }()
	}
	line, err := bufio.NewReaderSize(byteReader{file}, maxLength).ReadSlice('\n')
	switch {
	case errors.Is(err, bufio.ErrBufferFull):
		return "", fmt.Errorf("the first line of the password file given with %s is longer than %d bytes", s.Flag, maxLength)
	case err != nil && !errors.Is(err, io.EOF):
		return "", fmt.Errorf("cannot read the password file given with %s", s.Flag)
	}
	if strings.HasPrefix(string(line), "\xff\xfe") && len(line)%2 == 1 {
		line = append(line, 0) // Complete the two-byte UTF-16LE newline, of which only the first byte was read.
	}
	password, _, _ := strings.Cut(config.NormalizeText(string(line)), "\n")
	if strings.ContainsRune(password, 0) {
		return "", fmt.Errorf("the password file given with %s is not text; save it as UTF-8", s.Flag)
	}
	if password != strings.TrimSpace(password) {
		fmt.Fprintf(s.Prompts, "warning: the first line of the password file given with %s begins or ends with whitespace, "+
			"which is treated as part of the password\n", s.Flag)
	}
	return password, nil
}

// byteReader reads one byte at a time. This stops a buffered reader from consuming the next line of
// a pipe, which may contain the next password.
type byteReader struct{ io.Reader }

func (r byteReader) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(len(p), 1)]) }

func (s Source) prompt(ctx context.Context, prompt string) (string, error) {
	terminal := int(os.Stdin.Fd())
	before, err := term.GetState(terminal)
	if err != nil {
		// Don't fall back to reading passwords from a pipe. A rerun of the command may ask for
		// fewer passwords, so a piped password could be sent to the wrong server.
		return "", fmt.Errorf("cannot prompt for a password without a terminal; use %s", s.Flag)
	}
	fmt.Fprint(s.Prompts, prompt)
	defer fmt.Fprintln(s.Prompts)

	// Read in a goroutine, because a terminal read can't be cancelled. The goroutine doesn't leak
	// after an interrupt or timeout, because the command then exits.
	typed := make(chan []byte, 1)
	go func() {
		line, _ := term.ReadPassword(terminal) // An error yields an empty password, which the server refuses.
		typed <- line
	}()
	select {
	case line := <-typed:
		return string(line), nil
	case <-ctx.Done():
		err = errors.New("interrupted")
	case <-time.After(promptTimeout):
		err = errors.New("no password was typed within 5 minutes")
	}
	_ = term.Restore(terminal, before)
	return "", err
}
