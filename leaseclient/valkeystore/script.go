package valkeystore

import (
	"embed"
	"sync"

	"github.com/valkey-io/valkey-go"
)

//go:embed scripts/*.lua scripts/lib/*.lua scripts/fast
var scriptFiles embed.FS

// script is a Lua script that implements one store operation.
type script struct {
	// name is the script's file name without ".lua".
	name string
	// linked returns the script combined with the library code that it uses. Linking happens on
	// first use, because most CLI commands need few scripts or none.
	linked func() linkedScript
}

// linkedScript is a script that has been combined with the library definitions that it uses, and is
// ready to run.
type linkedScript struct {
	// source is the text that the server runs, and sha its SHA-1 for EVALSHA.
	source, sha string
	lua         *valkey.Lua
}

// scripts holds the Lua scripts for the store's operations.
var scripts = struct {
	marker, init, floor              *script
	acquire, renew, release, inspect *script
	adopt, list, history             *script
	invalidate, inflight             *script
	begin, end, receipts, batches    *script
	claim, unclaim, unsettled        *script
	quarantinedLocks                 *script
	quarantined, unquarantine        *script
	recordRestart, prove, shut       *script
	recovering, raise, recovered     *script
	damaged, logged, open            *script
	upgrade, writable, positions     *script
	reserving, reserved, clock       *script
	memo, memos, outcome             *script
	reportPosition, waiters          *script
	nodes, noteNodes                 *script
	// adoptStarIntel adopts a lease that StarIntel granted. It can only be linked for stores that share
	// their locks with StarIntel.
	adoptStarIntel *script
}{
	marker: mustScript("marker"), init: mustScript("init"), floor: mustScript("floor"),
	acquire: mustScript("acquire"), renew: mustScript("renew"), release: mustScript("release"), inspect: mustScript("inspect"),
	adopt: mustScript("adopt"), list: mustScript("list"), history: mustScript("history"),
	invalidate: mustScript("invalidate"), inflight: mustScript("inflight"),
	begin: mustScript("begin"), end: mustScript("end"), receipts: mustScript("receipts"),
	batches: mustScript("batches"), upgrade: mustScript("upgrade"), writable: mustScript("writable"), positions: mustScript("positions"),
	claim: mustScript("claim"), unclaim: mustScript("unclaim"), unsettled: mustScript("unsettled"),
	quarantinedLocks: mustScript("quarantined_locks"), quarantined: mustScript("quarantined"), unquarantine: mustScript("unquarantine"),
	recordRestart: mustScript("record_restart"), prove: mustScript("prove"), shut: mustScript("close"),
	recovering: mustScript("recovering"), raise: mustScript("raise"), recovered: mustScript("recovered"),
	damaged: mustScript("damaged"), logged: mustScript("logged"), open: mustScript("open"),
	memo: mustScript("memo"), memos: mustScript("memos"), outcome: mustScript("outcome"),
	reportPosition: mustScript("report_position"), waiters: mustScript("waiters"),
	nodes: mustScript("nodes"), noteNodes: mustScript("note_nodes"),
	reserving: mustScript("reserving"), reserved: mustScript("reserved"), clock: mustScript("clock"),
	adoptStarIntel: &script{name: "adopt_starintel"},
}

// mustScript returns a script that is linked without the StarIntel hooks.
func mustScript(name string) *script { return newScript(name, plainScripts) }

func newScript(name string, l func() *linker) *script {
	return &script{name: name, linked: sync.OnceValue(func() linkedScript { return l().script(name) })}
}
