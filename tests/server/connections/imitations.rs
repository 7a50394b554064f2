//! Rented services and proxies that answer differently from Redis. A proxy before a real server imitates each.

use harness::{Relay, Server, command_proxy};

/// How a service differs.
#[derive(Clone, Copy)]
pub(crate) struct Imitation {
    /// The body of a Lua function that takes and returns the `text` of `INFO`.
    rewrite: &'static str,
    refuses_info_in_scripts: bool,
    /// Envoy does not know `HELLO`, and passes scripts on. It answers `INFO` itself, with this script.
    envoy_info: Option<&'static str>,
}

const REDIS: Imitation =
    Imitation { rewrite: "return text", refuses_info_in_scripts: false, envoy_info: None };

/// Scripts may not call `INFO`. Source: the compatibility of commands in redis/docs.
pub(crate) const REDIS_CLOUD: Imitation = Imitation { refuses_info_in_scripts: true, ..REDIS };

/// `INFO replication` has only the role. Source: public dumps of Azure Cache for Redis.
pub(crate) const AZURE: Imitation = Imitation {
    rewrite: r"
        for _, field in ipairs({'connected_slaves', 'slave%d', 'master_repl[%w_]*'}) do
          text = text:gsub('\n' .. field .. ':[^\n]*', '')
        end
        return text",
    ..REDIS
};

/// It lists one placeholder, whether or not it has a replica. Source: public dumps of Redis Enterprise and Azure Managed Redis.
pub(crate) const ENTERPRISE: Imitation = Imitation {
    rewrite: r"
        local placeholder = 'connected_slaves:1\r\nslave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0'
        return (text:gsub('\nslave%d:[^\n]*', ''):gsub('connected_slaves:%d+', placeholder))",
    ..REDIS
};

/// Redis itself, while a replica loads its snapshot.
pub(crate) const LOADING_REPLICA: Imitation = Imitation {
    rewrite: r"
        local replica = 'connected_slaves:1\r\nslave0:ip=127.0.0.1,port=1,state=online,offset=0,lag=0'
        return (text:gsub('connected_slaves:0', replica))",
    ..REDIS
};

/// Redis itself, if the follower whose port is in the key `tool` were a migration tool.
pub(crate) const MIGRATION: Imitation = Imitation {
    rewrite: r"return (text:gsub(',port=' .. real.call('GET', 'tool') .. ',', ',port=0,'))",
    ..REDIS
};

/// It has no `run_id` or `master_replid2`, and its cache mode has a policy of its own. Source: its server_family.cc.
pub(crate) const DRAGONFLY_CACHE: Imitation = Imitation {
    rewrite: r"
        text = text:gsub('\nrun_id:[^\n]*', ''):gsub('\nmaster_replid2:[^\n]*', '')
        return (text:gsub('maxmemory:0', 'maxmemory:1000000000'):gsub('policy:noeviction', 'policy:eviction'))",
    ..REDIS
};

/// It lists the reply of each server to `ROLE`. Its `INFO` has the first server's id, and nothing about replication.
/// Source: Envoy's PR 42153, and its info_command_handler.cc.
pub(crate) const ENVOY: Imitation = Imitation {
    envoy_info: Some(r"return '# Server\r\nrun_id:first\r\nuptime_in_seconds:864000\r\n'"),
    ..REDIS
};

/// Earlier versions refuse `INFO`. Source: Envoy's manual.
pub(crate) const OLD_ENVOY: Imitation =
    Imitation { envoy_info: Some("return redis.error_reply('ERR unsupported command')"), ..REDIS };

/// Neither field that would show a promotion is there. No service is known to be exactly like this.
pub(crate) const HIDDEN_PROMOTIONS: Imitation = Imitation {
    rewrite: r"
        text = text:gsub('\nmaster_replid2:[^\n]*', ''):gsub('\ncmdstat_replicaof:[^\n]*', '')
        return (text:gsub('uptime_in_seconds:%d+', 'uptime_in_seconds:864000'))",
    ..REDIS
};

/// Each reply has another run id. No service is known to be like this.
pub(crate) const RANDOM_ID: Imitation = Imitation {
    rewrite: r"return (text:gsub('run_id:%w+', 'run_id:' .. real.call('INCR', 'replies')))",
    ..REDIS
};

/// A running imitation.
pub(crate) struct Imitated(Relay);

impl Imitation {
    pub(crate) fn before(self, server: &Server) -> Imitated {
        let rewrite = format!("local real = redis\nlocal function rewrite(text) {} end\n", self.rewrite);
        let in_script = match self.refuses_info_in_scripts {
            true => "return call('INFO-IS-NOT-ALLOWED')",
            false => "return rewrite(call(name, ...))",
        };
        let prelude = format!(
            "{rewrite}local function wrap(call)
               return function(name, ...) if name == 'INFO' then {in_script} end return call(name, ...) end
             end
             local redis = setmetatable({{call = wrap(real.call), pcall = wrap(real.pcall)}}, {{__index = real}})\n"
        );

        Imitated(command_proxy::with_script_texts(server, move |command| {
            let eval = |script: &str| vec![b"EVAL".to_vec(), script.into(), b"0".to_vec()];
            match (&command[0][..], self.envoy_info) {
                (b"EVAL", _) => command[1] = [prelude.as_bytes(), &command[1]].concat(),
                (b"HELLO", Some(_)) => *command = vec![b"UNSUPPORTED".to_vec()],
                (b"ROLE", Some(_)) => *command = eval("return {{'slave', '', 1}, {'master', 0, {}}}"),
                (b"INFO", Some(script)) => *command = eval(script),
                (b"INFO", None) => {
                    let script = format!("{rewrite}return rewrite(real.call('INFO', unpack(ARGV)))");
                    *command = [&eval(&script), &command[1..]].concat();
                }
                _ => {}
            }
        }))
    }
}

impl Imitated {
    pub(crate) fn url(&self) -> String {
        format!("redis://{}", self.0.address)
    }
}
