-- Where the scripts ask or tell a second lease service that shares the locks. Without one the
-- hooks do nothing. starintel.lua and joint.lua have those for StarIntel, and say what each does.

-- These return the answer to give, or nothing where the script goes on.
local function hook_acquire() end
local function hook_renew() end
local function hook_inspect() end

local function hook_counter(counter) return counter end
local function hook_ended() end
local function hook_damage() end
local function hook_find() end

local function hook_write() end
local function hook_raise() end
local function hook_retire() end
