//! Options that `taskrunner run` refuses.

use std::net::TcpListener;

use harness::command_line::{fails, taskrunner};

#[test]
fn bad_options_are_refused_before_redis_is_contacted() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    server.set_nonblocking(true).expect("a socket");
    let address = server.local_addr().expect("it is bound").to_string();
    for (options, part) in [
        (&["--once-per", "1s", "--ttl", "1ms"][..], "ttl (1ms)"),
        (&["--once-per", "1s", "--name", "hold"], "name"),
        (&["--once-per", "1s", "--http", &address], "cannot listen"),
        (&["--timeout", "0"], "greater than zero"),
        (&["--every", "0"], "--every: the interval"),
        (&["--cron", "0 25 * * *"], "not a cron expression"),
        (&["--cron", "0 0 30 2 *"], "never due"),
        (&["--cron", "'0 3 * * *'"], "quotes"),
        (&["--cron", "0", "3", "a", "b", "c"], "quotes"),
        (&["--cron", "@daily", "--zone", "Berlin"], "time zone"),
        (&["--cron", "@daily", "--every", "1s"], "cannot be used with"),
        (&["--every", "1s", "--zone", "UTC"], "cannot be used with"),
        (&["--every", "1s", "--restart"], "cannot be used with"),
        (&["--every", "1s", "--try"], "cannot be used with"),
        (&["--every", "1s", "--once-per", "1s"], "cannot be used with"),
        (&["--every", "1s", "--on-failure", "retry"], "cannot be used with"),
        (&["--zone", "UTC"], "--cron"),
        (&["--missed", "all"], "--every"),
    ] {
        let mut command = taskrunner(&["run", "--group", "g", "--redis", &format!("redis://{address}")]);
        command.args(options).args(["--", "true"]);
        let message = fails(command, 64);
        assert!(message.contains(part), "{options:?}: {message}");
        assert!(server.accept().is_err(), "{options:?} connected");
    }
}
