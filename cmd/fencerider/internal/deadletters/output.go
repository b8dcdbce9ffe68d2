package deadletters

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/rabbit/wire"
)

var errIncomplete = errors.New("rabbitmqctl has printed only a part of its answer; dead-letters list shows the letters that stay")

// output reads the lines of one call of scan.erl. Each has a word, and further fields behind commas.
//
// sudo or a bastion may record that output, and the program's text, too. So the program encrypts the letters, with a key
// on which both sides agree by ECDH.
type output struct {
	scan Scan
	task task
	own  *ecdh.PrivateKey
	// sealing is nil before the line with the program's public key.
	sealing cipher.AEAD

	letters         []Letter
	unknown, shared []string
	// lines counts the lines with listed letters. total is their number by the last line, and -1 before that line.
	lines, total int
	isDamaged    bool
}

func newOutput(s Scan, t task) (*output, error) {
	own, err := ecdh.P256().GenerateKey(rand.Reader)
	return &output{scan: s, task: t, own: own, total: -1}, err
}

// read ignores a line with another word. Erlang prints its warnings there, too.
func (o *output) read(line string) {
	word, rest, _ := strings.Cut(line, ",")
	var err error
	switch word {
	case "key":
		err = o.agree(rest)
	case "progress":
		read, total, _ := strings.Cut(rest, ",")
		o.scan.showProgress(number(read), number(total))
	case "unknown":
		o.unknown, err = appendID(o.unknown, rest)
	case "shared":
		o.shared, err = appendID(o.shared, rest)
	case "letters", "changed", "expired":
		err = o.readLetters(word, rest)
	case "end":
		o.total = number(rest)
	}
	o.isDamaged = o.isDamaged || err != nil
}

// number returns -1 for a text that is none.
func number(text string) int {
	n, err := strconv.Atoi(text)
	if err != nil {
		return -1
	}
	return n
}

func appendID(ids []string, encoded string) ([]string, error) {
	id, err := base64.StdEncoding.DecodeString(encoded)
	return append(ids, string(id)), err
}

// agree takes the program's public key.
func (o *output) agree(encoded string) error {
	point, _ := base64.StdEncoding.DecodeString(encoded) // a damaged point is none of the curve
	theirs, err := ecdh.P256().NewPublicKey(point)
	if err != nil {
		return err
	}
	secret, err := o.own.ECDH(theirs)
	if err != nil {
		return err
	}
	key := sha256.Sum256(secret)
	block, _ := aes.NewCipher(key[:]) // the key has a valid size
	o.sealing, err = cipher.NewGCMWithRandomNonce(block)
	return err
}

func (o *output) readLetters(word, encoded string) error {
	sealed, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || o.sealing == nil {
		return errIncomplete
	}
	plain, err := o.sealing.Open(nil, nil, sealed, nil)
	if err != nil {
		return err
	}
	letters, err := o.parseLetters(plain)
	if err != nil {
		return err
	}

	switch word {
	case "changed":
		o.task.changed(letters)
	case "expired":
		for _, l := range letters {
			o.task.expired(l)
		}
	default:
		o.lines++
		o.letters = append(o.letters, letters...)
	}
	return nil
}

// The offsets in the head of a letter, which begins with its name.
const (
	bodySumAt    = 16
	sizeAt       = bodySumAt + sha256.Size
	propertiesAt = sizeAt + 4
)

// parseLetters reads a head and a body for each letter. The body is empty if it was left out.
func (o *output) parseLetters(b []byte) (letters []Letter, err error) {
	for len(b) > 0 {
		head, rest, hasHead := cutSized(b)
		body, rest, hasBody := cutSized(rest)
		if !hasHead || !hasBody || len(head) < propertiesAt {
			return nil, errIncomplete
		}
		m := message{size: int(binary.BigEndian.Uint32(head[sizeAt:])), bodySum: head[bodySumAt:sizeAt], body: body}
		m.properties, _ = wire.ParseProperties(head[propertiesAt:]) // one letter with too deep a header must not hide the others
		l := m.describe(o.scan.Queue, o.scan.Now())
		l.Name = string(head[:bodySumAt])
		l.place = len(o.letters) + len(letters)
		letters = append(letters, l)
		b = rest
	}
	return letters, nil
}

// cutSized splits off a part whose size is in the first four bytes.
func cutSized(b []byte) (part, rest []byte, found bool) {
	if len(b) < 4 || uint64(len(b)-4) < uint64(binary.BigEndian.Uint32(b)) {
		return nil, nil, false
	}
	end := 4 + int(binary.BigEndian.Uint32(b))
	return b[4:end], b[end:], true
}

// result returns the listed letters. A part could pass for the whole, so it returns none with an error.
func (o *output) result() ([]Letter, error) {
	if o.isDamaged || o.total != o.lines {
		return nil, errIncomplete
	}
	if err := idsError(o.unknown, o.shared); err != nil {
		return nil, unchangedError{o.scan, err}
	}
	return o.letters, nil
}
