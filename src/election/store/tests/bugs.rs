//! Bugs that are planted in the scripts on purpose. A test must notice each of them.
//!
//! Each bug changes what `redis.call` does. So it depends only on the commands, keys and fields, not on the scripts'
//! text.

use std::panic::catch_unwind;

use super::*;
use crate::election::store::redis::codec::PLANTED_BUG;

/// Replaces a call of `redis.call`. In its Lua code, `call` is the real function, `arg` has the arguments (the command,
/// the key and so on), and `fields` has the reply to HMGET by field name.
struct Bug {
    does: &'static str,
    /// Lua code that changes `arg` before the call, or returns a reply without the call.
    before: &'static str,
    /// Lua code that changes `fields`.
    after: &'static str,
    /// The test that must fail.
    noticed_by: fn(),
}

impl Bug {
    /// The Lua code that runs before each script.
    fn lua(&self) -> String {
        let Self { before, after, .. } = self;
        format!(
            "local server = redis
            local function changed(call)
              return function(...)
                local arg = {{...}}
                {before}
                local answer = call(unpack(arg))
                if arg[1] == 'HMGET' then
                  local fields = {{}}
                  for i = 3, #arg do fields[arg[i]] = answer[i - 2] end
                  {after}
                  for i = 3, #arg do answer[i - 2] = fields[arg[i]] end
                end
                return answer
              end
            end
            local redis = {{
              call = changed(server.call), pcall = changed(server.pcall), error_reply = server.error_reply,
              sha1hex = server.sha1hex
            }}
            "
        )
    }
}

/// Runs a test of the contract on a real server.
fn on_redis(test: fn(&TestStore<'_>)) {
    let server = Server::start();
    let store = store(&server.url());
    let elapse = |time| thread::sleep(time + Duration::from_millis(5));
    test(&TestStore { open: &|| open(&store), listen: &|| listen(&store), elapse: &elapse });
}

const BUGS: [Bug; 14] = [
    // At most one leader.
    Bug {
        does: "set the lease without NX",
        before: "if arg[1] == 'SET' and arg[4] == 'NX' then table.remove(arg, 4) end",
        after: "",
        noticed_by: a_lease_is_won_with_set_nx_px,
    },
    Bug {
        does: "treat every lease as their own",
        before: "if arg[1] == 'GET' then return call(unpack(arg)) and ARGV[1] end",
        after: "",
        noticed_by: || on_redis(one_holder_at_a_time),
    },
    Bug {
        does: "renew and release without a check of the token",
        before: "",
        after: "if (#ARGV == 4 or #ARGV == 5) and fields.token then fields.token = ARGV[2] end",
        noticed_by: || on_redis(an_instance_wins_its_own_lease_again_with_a_new_token),
    },
    Bug {
        does: "let a late attempt win",
        before: "",
        after: "fields.attempt = false",
        noticed_by: || on_redis(a_late_attempt_is_outdated),
    },
    Bug {
        does: "write the lease before all checks",
        before: "if arg[1] == 'HMGET' and arg[3] == 'token' and #ARGV > 9 then
          call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2]) end",
        after: "",
        noticed_by: an_invalid_token_is_an_error_that_names_the_term_key_and_nothing_is_written,
    },
    Bug {
        does: "answer on a replica, from old data",
        before: "if arg[1] == 'HDEL' and arg[3] == '' then return 0 end",
        after: "",
        noticed_by: the_scripts_refuse_to_run_on_a_replica,
    },
    // Tokens grow.
    Bug {
        does: "forget the last token",
        before: "",
        after: "fields.token = fields.token and #ARGV > 9 and '0' or fields.token",
        noticed_by: || on_redis(tokens_grow_up_to_the_largest_one),
    },
    Bug {
        does: "write tokens as floating-point numbers",
        before: "for i, name in ipairs(arg) do if name == 'token' and arg[1] == 'HSET' then
          arg[i + 1] = tostring(tonumber(arg[i + 1])) end end",
        after: "",
        noticed_by: || on_redis(a_renewal_needs_the_id_and_the_token),
    },
    // After a crash of the leader, another instance leads.
    Bug {
        does: "write the lease without an expiry",
        before: "if arg[1] == 'SET' then arg = {'SET', arg[2], arg[3]} end",
        after: "",
        noticed_by: a_win_writes_the_term_in_full_and_the_lease_with_its_expiry,
    },
    // Strict mode.
    Bug {
        does: "treat all data sets as the same",
        before: "if arg[1] == 'INFO' then
          return (string.gsub(call(unpack(arg)), 'master_replid:%w+', 'master_replid:same')) end",
        after: "",
        noticed_by: strict::in_another_data_set_even_the_own_lease_is_parked,
    },
    Bug {
        does: "do not count the replicas",
        before: "if arg[1] == 'INFO' then return (string.gsub(call(unpack(arg)), 'slave%d', 'other')) end",
        after: "",
        noticed_by: strict::a_replica_is_refused_if_none_is_configured,
    },
    Bug {
        does: "let an instance win at once after a lease vanished",
        before: "",
        after: "fields['until'] = false",
        noticed_by: strict::a_lease_that_vanished_is_parked_by_everyone_but_its_holder,
    },
    Bug {
        does: "do not park a lease again after its acknowledgement",
        before: "if arg[3] == 'acknowledged' and arg[5] == 'lost_at' then arg[6] = '0' end",
        after: "",
        noticed_by: strict::only_the_present_data_set_is_confirmed_and_only_once,
    },
    Bug {
        does: "do not record when a renewed lease expires",
        before: "if arg[1] == 'HSET' and arg[3] == 'until' and #ARGV == 6 then return 0 end",
        after: "",
        noticed_by: strict::a_renewal_records_when_the_lease_expires,
    },
];

#[test]
#[ignore = "needs a server"]
fn a_test_fails_for_every_bug_that_is_planted_in_the_scripts() {
    for bug in BUGS {
        PLANTED_BUG.set(bug.lua());
        // The scripts must still run, so that the test does not fail because of a mistake in the Lua code above.
        instance(&Server::start().url(), "a").win();
        let noticed = catch_unwind(bug.noticed_by).is_err();
        PLANTED_BUG.set(String::new());
        assert!(noticed, "no test fails where the scripts {}", bug.does);
    }
}
