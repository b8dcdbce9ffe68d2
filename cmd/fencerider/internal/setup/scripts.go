package setup

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/couchdb"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch/client"
)

// Script does the work of the released scripts for one server. Their first lines describe the variables. Unlike [Run], they
// give an existing user the password of the file.
type Script Process

func (s Script) variable(name, fallback string) string {
	return cmp.Or(config.Lookup(s.Environ, name), fallback)
}

// fileOf reads the file that a variable names, which may be a pipe.
func (s Script) fileOf(name string) (string, error) {
	path := s.variable(name, "")
	if path == "" {
		return "", fmt.Errorf("%s is not set", name)
	}
	var text []byte
	if file, err := os.Open(path); err == nil {
		text, _ = io.ReadAll(io.LimitReader(file, maxFile)) // a directory gives no text
		_ = file.Close()
	}
	if strings.TrimSpace(string(text)) == "" {
		return "", fmt.Errorf("%s is empty, or cannot be read; nothing was changed", path)
	}
	return strings.TrimRight(string(text), "\n"), nil
}

// passwords reads both files before the first change. The worker's is empty without its variable.
func (s Script) passwords() (sidecar, worker string, err error) {
	sidecar, err = s.fileOf("SIDECAR_PASSWORD_FILE")
	if err == nil && s.variable("WORKER_PASSWORD_FILE", "") != "" {
		worker, err = s.fileOf("WORKER_PASSWORD_FILE")
	}
	return sidecar, worker, err
}

// couchLogin returns COUCHDB_URL with the administrator's login. As with curl, a password in the URL overrides the netrc file.
func (s Script) couchLogin() (*url.URL, error) {
	text := s.variable("COUCHDB_URL", "")
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	at, err := url.Parse(text)
	if err != nil || at.Host == "" {
		return nil, errors.New("COUCHDB_URL must be http://HOST:PORT or https://HOST:PORT")
	}
	if _, hasPassword := at.User.Password(); hasPassword {
		return at, nil
	}
	netrc, err := s.fileOf("COUCHDB_NETRC")
	if err != nil {
		return nil, err
	}
	login, found := couchdb.NetrcLogin(netrc, at.Hostname(), at.User.Username())
	if !found {
		return nil, fmt.Errorf("the file of COUCHDB_NETRC has no login for the machine %s", at.Hostname())
	}
	at.User = url.UserPassword(login.Name, login.Password)
	return at, nil
}

// CouchDB is deploy/couchdb/setup.sh.
func (s Script) CouchDB(ctx context.Context, databases []string) (err error) {
	w := couchdb.Wanted{Registry: s.variable("REGISTRY_DATABASE", "fencerider-registry"), Databases: databases}
	for _, name := range append([]string{w.Registry}, databases...) {
		if !isWhole(databaseName, name) {
			return fmt.Errorf("%s: this script takes names of a-z, 0-9, _ and - only", name)
		}
	}
	w.Sidecar.Name, w.Worker.Name = s.variable("SIDECAR_USER", "fencerider"), s.variable("WORKER_USER", "worker")
	if w.Sidecar.Password, w.Worker.Password, err = s.passwords(); err != nil {
		return err
	}
	if both := w.Sidecar.Password + w.Worker.Password; !utf8.ValidString(both) || controlCharacter.MatchString(both) {
		return errors.New("a password file must be one line of UTF-8, without a carriage return; nothing was changed")
	}
	at, err := s.couchLogin()
	if err != nil {
		return err
	}
	var options client.Options
	if file := s.variable("CURL_CA_BUNDLE", s.variable(config.Prefix+"COUCHDB_CA_FILE", "")); file != "" && at.Scheme == "https" {
		options.TLS = &tls.Config{MinVersion: tls.VersionTLS12}
		if options.TLS.RootCAs, err = app.Authorities("CouchDB", file); err != nil {
			return err
		}
	}
	server := couchdb.Server{
		Admin: client.New(at, options), Log: change.Log{Out: s.Stdout},
		Address: diagnose.Server{Protocol: diagnose.HTTP, URL: at, Setting: "COUCHDB_URL", Prefix: config.Prefix + "COUCHDB_"},
	}
	defer server.Admin.Close()
	return server.Prepare(ctx, w)
}

// RabbitMQ is deploy/rabbitmq/setup.sh.
func (s Script) RabbitMQ(ctx context.Context, args []string) error {
	if len(args) < 2 || args[0] == "" || args[1] == "" {
		return errors.New("name EXCHANGES and QUEUES, as two regular expressions")
	}
	sidecarPassword, workerPassword, err := s.passwords()
	if err != nil {
		return err
	}
	isOn := func(name string) bool { return s.variable(name, "") == "true" }
	login := func(name, file string) rabbitmq.User {
		// rabbitmqctl add_user reads a password like this.
		line, _, _ := strings.Cut(file, "\n")
		return rabbitmq.User{Name: name, Password: strings.TrimSpace(line)}
	}
	access := rabbitmq.Access{Exchanges: args[0], Queues: args[1], Configure: s.variable("CONFIGURE", ""), Declare: isOn("DECLARE"), Celery: isOn("CELERY")}
	sidecar := login(s.variable("SIDECAR_USER", "fencerider"), sidecarPassword)
	sidecar.Impersonator = isOn("IMPERSONATE")
	users := []rabbitmq.User{access.Worker(sidecar)}
	if workerPassword != "" {
		users = []rabbitmq.User{access.Settler(sidecar), access.Worker(login(s.variable("WORKER_USER", "worker"), workerPassword))}
	}
	broker := rabbitmq.Broker{Admin: ControlOf("", s.Environ, s.Stderr), Log: change.Log{Out: s.Stdout}}
	return broker.Prepare(ctx, rabbitmq.Wanted{VHost: s.variable("VHOST", "/"), Users: users})
}
