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
// sudo or a bastion may record that output, and the program's text, too. So the program encrypts each letter, with a key
// on which both sides agree by ECDH.
type output struct {
	scan Scan
	task task
	own  *ecdh.PrivateKey
	// sealing is nil before the line with the program's public key.
	sealing cipher.AEAD

	letters         []Letter
	unknown, shared []string
	// total is the number of letters that the last line names, and -1 before that line.
	total     int
	isDamaged bool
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
	case "letter", "changed", "expired":
		err = o.readLetter(word, rest)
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

// readLetter reads the name of a letter, and its encrypted message.
func (o *output) readLetter(word, fields string) error {
	name, encoded, _ := strings.Cut(fields, ",")
	sealed, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || o.sealing == nil {
		return errIncomplete
	}
	plain, err := o.sealing.Open(nil, nil, sealed, []byte(name))
	if err != nil {
		return err
	}
	m, err := parseMessage(plain)
	if err != nil {
		return err
	}

	l := m.describe(o.scan.Queue, o.scan.Now())
	l.Name = name
	l.place = len(o.letters)
	switch word {
	case "changed":
		o.task.changed([]Letter{l})
	case "expired":
		o.task.expired(l)
	default:
		o.letters = append(o.letters, l)
	}
	return nil
}

// parseMessage reads the sizes of the body and of the properties, the body's SHA-256, the properties, and perhaps the body.
func parseMessage(b []byte) (m message, err error) {
	const head = 4 + 4 + sha256.Size
	if len(b) < head || uint64(len(b)-head) < uint64(binary.BigEndian.Uint32(b[4:])) {
		return m, errIncomplete
	}
	end := head + int(binary.BigEndian.Uint32(b[4:]))
	m.size = int(binary.BigEndian.Uint32(b))
	m.bodySum = b[8:head]
	m.properties, _ = wire.ParseProperties(b[head:end]) // one letter with too deep a header must not hide the others
	m.body = b[end:]
	return m, nil
}

// result returns the listed letters. A part could pass for the whole, so it returns none with an error.
func (o *output) result() ([]Letter, error) {
	if o.isDamaged || o.total != len(o.letters) {
		return nil, errIncomplete
	}
	if err := idsError(o.unknown, o.shared); err != nil {
		return nil, unchangedError{o.scan, err}
	}
	return o.letters, nil
}
