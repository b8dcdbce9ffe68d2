// Package password reads an administrator's password from a file or the terminal, so that no list of processes shows it.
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

// Source is where a password comes from.
type Source struct {
	// Flag is the option that names File. Without a file, the terminal is asked.
	Flag, File string
	Prompts    io.Writer
}

// Read returns the first line of the file, or what is typed.
func (s Source) Read(ctx context.Context, server, user string) (string, error) {
	if s.File == "" {
		return s.prompt(ctx, fmt.Sprintf("Password of %s at %s: ", user, server))
	}
	// In a container, standard input may be a pipe of another user, which this process cannot open again.
	file, err := os.Stdin, error(nil)
	if s.File != "/dev/stdin" {
		if file, err = os.Open(s.File); err != nil {
			return "", fmt.Errorf("cannot read the file of %s", s.Flag)
		}
		defer func() { _ = file.Close() }()
	}
	line, err := bufio.NewReaderSize(byteReader{file}, maxLength).ReadSlice('\n')
	switch {
	case errors.Is(err, bufio.ErrBufferFull):
		return "", fmt.Errorf("the first line in the file of %s has more than %d bytes", s.Flag, maxLength)
	case err != nil && !errors.Is(err, io.EOF):
		return "", fmt.Errorf("cannot read the file of %s", s.Flag)
	}
	if strings.HasPrefix(string(line), "\xff\xfe") && len(line)%2 == 1 {
		line = append(line, 0) // in this form of UTF-16, the reading has stopped in the middle of the line end
	}
	password, _, _ := strings.Cut(config.NormalizeText(string(line)), "\n")
	if strings.ContainsRune(password, 0) {
		return "", fmt.Errorf("the file of %s is not text; save it as UTF-8", s.Flag)
	}
	if password != strings.TrimSpace(password) {
		fmt.Fprintf(s.Prompts, "warning: the first line in the file of %s begins or ends with white space, which counts as part of the password\n", s.Flag)
	}
	return password, nil
}

// byteReader reads one byte at a time, so that the next line of a pipe is left for the next password.
type byteReader struct{ io.Reader }

func (r byteReader) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(len(p), 1)]) }

func (s Source) prompt(ctx context.Context, prompt string) (string, error) {
	terminal := int(os.Stdin.Fd())
	before, err := term.GetState(terminal)
	if err != nil {
		// A repetition asks fewer questions, so the lines of a pipe could reach the wrong server.
		return "", fmt.Errorf("without a terminal, name %s", s.Flag)
	}
	fmt.Fprint(s.Prompts, prompt)
	defer fmt.Fprintln(s.Prompts)

	// A read of a terminal cannot be cancelled. After an error the command exits, which ends this goroutine.
	typed := make(chan []byte, 1)
	go func() {
		line, _ := term.ReadPassword(terminal) // the server refuses the empty password of a closed terminal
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
