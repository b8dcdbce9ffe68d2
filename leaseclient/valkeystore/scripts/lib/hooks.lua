-- Hooks that let the scripts check and update a second lease service that shares the same locks.
-- The defaults in this file do nothing. starintel.lua and joint.lua implement the hooks for
-- StarIntel's lease service, and document each hook.

-- hook_acquire, hook_renew and hook_inspect return a reply to end the script early, or nil to let
-- it continue.
local function hook_acquire() end
local function hook_renew() end
local function hook_inspect() end

local function hook_counter(counter) return counter end
local function hook_ended() end
local function hook_corruption() end
local function hook_find() end

local function hook_write() end
local function hook_raise() end
local function hook_retire() end
