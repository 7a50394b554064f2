//! Skips waits by moving a group's stored times into the past, and waking whoever would have had a timer for them.

use std::time::Duration;

use harness::{Reply, Server, wait_until};

use super::app::{HOUR, YEAR};

pub(super) struct Clock<'a> {
    pub(super) server: &'a Server,
    pub(super) group: &'a str,
    pub(super) queue: &'a str,
}

impl Clock<'_> {
    pub(super) fn make_due(&self, entry: &str) {
        self.run(&["ZADD", &self.of_group("delayed_tasks"), "XX", "1", entry]);
        self.wake("delayed_tasks");
        self.run(&["ZADD", &self.of_stream("delayed"), "XX", "1", entry]);
        self.wake("delayed");
    }

    /// Ends the quiet time and the postponement of the lane in whose line this task is first. Its maximum stays.
    pub(super) fn end_quiet_time(&self, id: &str) {
        let script = "for _, name in ipairs(redis.call('HKEYS', KEYS[1])) do
              local values = {}
              for value in string.gmatch(redis.call('HGET', KEYS[1], name) .. ' ', '(%S*) ') do table.insert(values, value) end
              if values[2] == ARGV[1] then
                for _, at in ipairs({9, 13}) do values[at] = string.gsub(values[at], '%d+', '1') end
                redis.call('HSET', KEYS[1], name, table.concat(values, ' '))
                return redis.call('ZADD', KEYS[2], 'XX', 1, name)
              end
            end
            return redis.error_reply('the task waits for no quiet time')";
        self.run(&["EVAL", script, "2", &self.of_stream("limit-lanes"), &self.of_stream("limit-timers"), id]);
        self.run(&["PUBLISH", &format!("taskrunner:wake:{}", self.of_stream("limits")), "timer"]);
    }

    /// Makes the schedule with this name due, or all of them.
    pub(super) fn make_schedules_due(&self, name: Option<&str>) {
        let script = "local declared, stored, due_index, declarations = unpack(KEYS)
            -- Without this note, the leader reads all declared schedules again.
            redis.call('HDEL', declarations, 'applied:')
            local done, only = (redis.call('TIME')[1] - ARGV[1]) .. '000', ARGV[2]
            for _, key in ipairs({declared, stored}) do
                for _, field in ipairs(redis.call('HKEYS', key)) do
                    local name = string.match(field, '^done:(.*)')
                    if name and name == (only or name) then
                        redis.call('HSET', key, field, done)
                        if key == stored and not redis.call('HGET', key, 'paused:' .. name) then redis.call('ZADD', due_index, 1, name) end
                    end
                end
            end";
        let [declared, stored, due_index, declarations] =
            ["schedules", "stored-schedules", "stored-due", "declarations"].map(|key| self.of_stream(key));
        let year = YEAR.as_secs().to_string();
        let command = ["EVAL", script, "4", &declared, &stored, &due_index, &declarations, &year];
        self.run(&[&command, name.as_slice()].concat());
        self.wake("schedules");
    }

    /// Ends the lease on the queue's outbox. While a stopped leader has it, a client leaves its messages to the next leader.
    pub(super) fn end_forwarding_lease(&self) {
        self.run(&["HDEL", &self.of_stream("records"), "forwarder"]);
    }

    /// Lets everything expire that a killed instance held: its lease, its search, its records and its entries.
    pub(super) fn outlive(&self, host: &str, lease: &str) {
        let script = "local lease, search, instances, declarations, stream = unpack(KEYS)
            local function is_its(text) return text and string.find(text, ARGV[1], 1, true) end
            for _, key in ipairs({lease, search}) do
                if is_its(redis.call('GET', key)) then redis.call('DEL', key) end
            end
            if redis.call('EXISTS', lease) == 0 then
                redis.call('HDEL', '{' .. lease .. '}:term', 'until')
                redis.call('PUBLISH', lease .. ':wake', redis.call('HGET', '{' .. lease .. '}:term', 'token') or '0')
            end
            for _, id in ipairs(redis.call('HKEYS', instances)) do
                if is_its(id) then
                    redis.call('HDEL', instances, id)
                    local since, seen, set = string.match(redis.call('HGET', declarations, 'instance:' .. id) or '', '(%d+) (%d+) (.*)')
                    if since then redis.call('HSET', declarations, 'instance:' .. id, string.format('%s %.0f %s', since, seen - 20000, set)) end
                end
            end
            for _, entry in ipairs(redis.pcall('XPENDING', stream, ARGV[2], '-', '+', 1000)) do
                if is_its(entry[2]) then redis.call('XCLAIM', stream, ARGV[2], entry[2], 0, entry[1], 'IDLE', ARGV[3], 'JUSTID') end
            end";
        // After this round trip the server has read the instance's last commands.
        self.run(&["PING"]);
        let keys = [
            lease,
            &self.of_stream("reclaim"),
            &self.of_group("instances"),
            &self.of_stream("declarations"),
            &self.stream(),
        ];
        self.run(
            &[&["EVAL", script, "5"], &keys[..], &[host, self.group, &HOUR.as_millis().to_string()]].concat(),
        );
        self.wake("returned");
        self.wake("schedules");
    }

    /// Lets two hours pass without a heartbeat from these hosts, until an instance has looked for idle entries.
    pub(super) fn pass_outage(&self, hosts: &[String]) {
        let script = "local stream, search, last_look = unpack(KEYS)
            local count = 0
            for _, entry in ipairs(redis.pcall('XPENDING', stream, ARGV[1], '-', '+', 1000)) do
                if string.find(ARGV[2], string.match(entry[2], '([^_]+)_%d+$') or '?', 1, true) then
                    count = count + #redis.call('XCLAIM', stream, ARGV[1], entry[2], 0, entry[1], 'IDLE', ARGV[3], 'JUSTID')
                end
            end
            redis.call('DEL', search)
            redis.call('SET', last_look, string.format('%.0f 0 0 0', (redis.call('TIME')[1] + 1) * 1000 - ARGV[3]), 'KEEPTTL')
            return count";
        let (last_look, hosts) = (self.of_stream("last:reclaim"), hosts.join(" "));
        let set_idle = |idle: Duration| {
            let keys = ["EVAL", script, "3", &self.stream(), &self.of_stream("reclaim"), &last_look];
            self.server
                .command(&[&keys[..], &[self.group, &hosts, &idle.as_millis().to_string()]].concat())
                .int()
        };

        if set_idle(2 * HOUR) > 0 {
            self.wake("returned");
            wait_until(|| !self.server.command(&["GET", &last_look]).text().ends_with(" 0 0 0"));
        }
        set_idle(Duration::ZERO);
    }

    pub(super) fn stream(&self) -> String {
        format!("{}:{}", self.group, self.queue)
    }

    pub(super) fn of_stream(&self, name: &str) -> String {
        format!("{}:{name}:{}", self.stream(), self.group)
    }

    fn of_group(&self, name: &str) -> String {
        format!("taskrunner:{}:{name}", self.group)
    }

    fn wake(&self, topic: &str) {
        self.run(&["PUBLISH", &format!("{}:wake", self.of_group(topic)), "1"]);
    }

    fn run(&self, command: &[&str]) {
        let reply = self.server.command(command);
        assert!(!matches!(reply, Reply::Error(_)), "{command:?}: {reply:?}");
    }
}
