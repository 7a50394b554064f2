//! Options and environment variables as people type them: each works, or gets a message that names the cause.

use std::ffi::OsStr;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::sync::LazyLock;
use std::thread;

use harness::command_line::{fails, refused, taskrunner};
use harness::http::get;
use harness::server::free_port;
use harness::{CAP, Campaign, eventually, rounds, run};
use rustix::net::{AddressFamily, SocketType, bind, getsockname, socket};

const PEM: &str = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n";

/// Every subcommand that connects and then exits. `_` stands for the options under test.
const SUBCOMMANDS: [&str; 22] = [
    "status _",
    "resign _",
    "check _",
    "run --try _ -- true",
    "queue stats _",
    "queue list _",
    "queue show 1-0 _",
    "queue workers _",
    "queue dispatch mail 1 _",
    "queue pause _",
    "queue resume _",
    "queue purge --queue q --yes _",
    "queue admit --all _",
    "queue failing _",
    "queue delayed _",
    "queue retry --all _",
    "queue cancel 1-0 _",
    "queue schedules _",
    "queue migrate _",
    "queue dead list _",
    "queue dead requeue --all _",
    "queue dead delete --all _",
];

/// The URL of a port that this process holds without listening, so that connections are refused.
pub(crate) fn nowhere() -> String {
    if cfg!(target_os = "macos") {
        // There, a connection to such a port gets no answer at all.
        static CLOSED: LazyLock<String> = LazyLock::new(|| format!("redis://127.0.0.1:{}", free_port()));
        return CLOSED.clone();
    }
    static SOCKET: LazyLock<OwnedFd> = LazyLock::new(|| {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        socket
    });
    let address = SocketAddrV4::try_from(getsockname(&*SOCKET).expect("it is bound"));
    format!("redis://{address}", address = address.expect("IPv4"))
}

fn url_with(login: &str) -> String {
    nowhere().replace("://", &format!("://{login}@"))
}

/// The words of `line`, with `typed` in place of `_`.
fn command(line: &str, typed: &[&str]) -> Command {
    let words = line.split(' ').flat_map(|word| if word == "_" { typed.to_vec() } else { vec![word] });
    let mut command = taskrunner(&words.collect::<Vec<_>>());
    command.env("REDIS_URL", nowhere());
    command
}

/// Everything that a command prints, which never includes the password.
#[track_caller]
fn printed(command: &mut Command) -> String {
    let output = run(command);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert!(!text.contains("hunter2") && !text.contains("panicked"), "{command:?}: {text}");
    text
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text:?} lacks one of {parts:?}");
}

/// Checks that `run` rejects these options in one line that has all `parts` and no password.
#[track_caller]
fn assert_rejected(typed: &[&str], parts: &[&str]) {
    assert_contains(&fails(command("run --group g _ -- true", typed), 64), parts);
}

/// The port that a candidate chose for `--http` with port 0.
fn http_port(candidate: &Campaign) -> u16 {
    eventually(CAP, || {
        let log = candidate.stderr();
        let rest = log.split_once("listening on 127.0.0.1:").and_then(|(_, rest)| rest.split_once('\n'));
        rest.and_then(|(port, _)| port.parse().ok()).ok_or(log)
    })
}

#[test]
fn durations_are_read_in_their_usual_spellings() {
    for (typed, read) in [
        ("5 s", "5s"),
        (" 5s\r\n", "5s"),
        ("5 seconds", "5s"),
        ("1.5h", "5400s"),
        ("1h30m", "5400s"),
        ("1h 30min", "5400s"),
        ("15m", "900s"),
        ("15months", "39450240s"),
        ("0", "0ns"),
        ("0\r", "0ns"),
    ] {
        // All are out of range for a safety margin, so the message shows what was read.
        assert_rejected(&["--safety-margin", typed], &[&format!("safety margin ({read})")]);
    }
}

#[test]
#[ignore = "slow"]
fn every_duration_option_explains_an_invalid_value() {
    let run = [
        "--ttl",
        "--wait",
        "--jitter",
        "--safety-margin",
        "--longest-ttl",
        "--grace",
        "--try-for",
        "--once-per",
        "--every",
        "--timeout",
        "--linger",
    ];
    let values = [
        ("5", "unit is missing"),
        ("1.5", "unit is missing"),
        ("1h30", "unit is missing"),
        ("5S", "lower case"),
        ("1,5h", "decimal point"),
        ("-5s", "negative"),
        ("", "empty"),
        ("99999999999999999999s", "too large"),
        ("00:15:00", "a number and a unit"),
        ("PT15M", "a number and a unit"),
        ("\"5s\"", "quotes"),
        ("${TTL}", "not expanded"),
        (&url_with(":hunter2"), "belongs in REDIS_URL"),
    ];
    // By default each value goes to one of the options of `run`, and each of those gets a value.
    let step = rounds(1, run.len());
    for (index, (typed, cause)) in values.into_iter().enumerate() {
        for option in run.into_iter().skip(index % step).step_by(step) {
            assert_rejected(&[option, typed], &[option, cause]);
        }
        for (line, option) in [
            ("campaign --group g _", "--sample"),
            ("queue dead list --group g _", "--older-than"),
            ("queue dead delete --group g _", "--newer-than"),
        ] {
            assert_contains(&refused(command(line, &[&format!("{option}={typed}")])), &[option, cause]);
        }
    }
}

#[test]
fn a_misleading_duration_is_refused() {
    assert_rejected(&["--every", "5M"], &["--every", "m for minutes, or months"]);
    assert_rejected(&["--grace", "1h 5M"], &["--grace", "m for minutes, or months"]);
    assert_rejected(&["--jitter", "1 30m"], &["--jitter", "a unit is missing"]);
    let delayed = command("queue dispatch --group g mail 1 --delay _", &["5M"]);
    assert_contains(&refused(delayed), &["--delay", "m for minutes, or months"]);
}

#[test]
fn a_period_of_zero_gets_a_warning() {
    let text = printed(&mut command("run --group g --once-per _ -- true", &["0"]));
    assert_contains(&text, &["every machine may run", "refused"]);
}

#[test]
fn a_listen_address_may_be_a_url_or_have_a_line_ending() {
    for typed in ["127.0.0.1:0", "127.0.0.1:0\r", "http://127.0.0.1:0", "http://127.0.0.1:0/"] {
        let candidate = Campaign::start("g", &nowhere(), &["--http", typed]);
        assert_eq!(get(http_port(&candidate), "/leader").expect("a response").0, 503, "{typed:?}");
    }
}

#[test]
fn an_invalid_address_name_number_or_choice_is_explained() {
    let both = "127.0.0.1:8080 for this machine only, or 0.0.0.0:8080";
    for (option, typed, cause) in [
        ("--http", "8080", both),
        ("--http", ":8080", both),
        ("--http", "*:8080", both),
        ("--http", "", "just HOST:PORT"),
        ("--http", "127.0.0.1", "just HOST:PORT"),
        ("--http", "hunter2", "just HOST:PORT"),
        ("--http", "http://me:hunter2@127.0.0.1:0", "just HOST:PORT"),
        ("--http", "http://127.0.0.1:0/metrics", "just HOST:PORT"),
        ("--http", "https://127.0.0.1:0", "HTTPS is not supported"),
        ("--http", "127.0.0.1:80800", "65535"),
        ("--http", "127.0.0.1:$PORT", "not expanded"),
        ("--http", "'127.0.0.1:0'", "quotes"),
        ("--http", &url_with(":hunter2"), "belongs in REDIS_URL"),
        ("--name", "", "empty"),
        ("--name", "web-1\r", "CRLF"),
        ("--strict", "true", "number of replicas"),
        ("--strict", "", "number of replicas"),
        ("--strict", "-1", "negative"),
        ("--on-renew-error", "Retry", "demote, retry"),
        ("--on-renew-error", "retry\r", "CRLF"),
        ("--on-failure", "“skip”", "quotes"),
        ("--on-failure", "skip ", "whitespace"),
        ("--redis", "", "empty"),
    ] {
        assert_rejected(&[option, typed], &[option, cause]);
    }
}

#[test]
#[ignore = "slow"]
fn every_tls_option_explains_why_its_file_is_unusable() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (typed, cause) in [
        (PEM, "not its contents"),
        (&format!("\"{}\"", PEM.replace('\n', "\\n")), "not its contents"),
        ("LS0tLS1CRUdJTi/hunter2=", "the file cannot be read"),
        ("hunter2", "the file cannot be read"),
        (&url_with(":hunter2"), "the file cannot be read"),
        ("missing.pem", "missing.pem cannot be read"),
        ("missing.pem\r", "CRLF"),
        ("\"missing.pem\"", "quotes"),
        ("~/missing.pem", "~ was not expanded"),
        ("", "a value is required"),
        (directory.path().to_str().expect("UTF-8"), "Is a directory"),
        ("/dev/null", "certificate"),
    ] {
        for (option, other) in [
            ("--tls-ca", "--try"),
            ("--tls-cert", "--tls-key=/dev/null"),
            ("--tls-key", "--tls-cert=/dev/null"),
        ] {
            assert_rejected(&[other, option, typed], &[option, cause]);
            assert_rejected(&[other, &format!("{option}={typed}")], &[option, cause]);
        }
    }
}

#[test]
fn a_misplaced_argument_is_explained_without_repeating_a_secret() {
    for (typed, cause) in [
        (&["-a", "hunter2"][..], "REDIS_URL=redis://USER:PASSWORD@"),
        (&["-ahunter2"], "REDIS_URL="),
        (&["--password=hunter2"], "REDIS_URL="),
        (&["--password hunter2"], "REDIS_URL="),
        (&["-u", &url_with(":hunter2")], "belongs in REDIS_URL"),
        (&[&url_with(":hunter2")], "belongs in REDIS_URL"),
        (&["hunter2"], "position 4, after --group"),
        (&["g"], "position 4, after --group"),
        (&[PEM], "position 4"),
        (&["--tls"], "rediss://"),
        (&["--cacert", "ca.pem"], "--tls-ca"),
        (&["--ttl", "5", "s"], "quotes if it contains spaces"),
        (&["--ttl 5s"], "two arguments"),
        (&["-ttl", "5s"], "two hyphens"),
        (&["—ttl", "5s"], "typographic dash"),
        (&["--restrat"], "did you mean --restart?"),
        (&["--restart\r"], "CRLF"),
        (&["--try", "30s"], "--try-for"),
    ] {
        assert_rejected(typed, &[cause]);
    }
    for (line, status, cause) in [
        ("run --group g ./worker", 64, "write -- before the command"),
        ("status demo", 2, "--group NAME"),
        ("--group g status", 2, "after the subcommand"),
        (&url_with(":hunter2"), 2, "belongs in REDIS_URL"),
    ] {
        assert_contains(&fails(command(line, &[]), status), &[cause]);
    }
}

#[test]
fn a_secret_used_as_a_name_is_masked_in_the_output_the_log_and_http() {
    for secret in [
        &url_with(":hunter2"),
        &url_with("hunter2"),
        &url_with("me:a\"b\\c@/'hunter2"),
        &format!("\"{}\" ", url_with(":hunter2")),
        "unix:///missing.sock?pass=hunter2",
        "cache:6380,password=hunter2,ssl=True",
    ] {
        let mut candidate = Campaign::start(secret, &nowhere(), &["--name", secret, "--http", "127.0.0.1:0"]);
        assert!(candidate.wait_event(0, "started", CAP).text("id").starts_with("***/"));
        candidate.wait_event(0, "error", CAP);
        let pages =
            ["/", "/metrics", "/livez"].map(|path| get(http_port(&candidate), path).expect("a response"));
        candidate.kill9();
        let all = format!("{pages:?} {:?} {}", candidate.lines(), candidate.stderr());
        assert!(!all.contains("hunter2"), "{all}");
        assert_contains(&all, &["--group seems to contain a password", "--name seems"]);
    }
    for line in SUBCOMMANDS {
        for secret in [&url_with(":hunter2"), PEM] {
            assert_contains(
                &printed(&mut command(line, &[&format!("--group={secret}")])),
                &["--group seems"],
            );
        }
    }
}

#[test]
fn an_ordinary_name_is_not_mistaken_for_a_secret() {
    for name in ["deploy@web-1", "mail:ops@example.com", "ssh://git@example.com/app", "bypass=1", "15M"] {
        assert_contains(&fails(command("status --group _", &[name]), 1), &[name]);
    }
}

#[test]
fn an_invalid_redis_url_variable_is_named() {
    for (value, cause) in [(&b""[..], "empty"), (b"hunter2", "scheme"), (b"hunter2\xe4", "UTF-8")] {
        let mut status = command("status --group g", &[]);
        status.env("REDIS_URL", OsStr::from_bytes(value));
        assert_contains(&refused(status), &["REDIS_URL", cause]);
    }
}

#[test]
fn rust_log_hides_warnings_only_when_it_says_so() {
    for (value, warns) in [
        ("", true),
        ("warning", true),
        ("my_app=debug", true),
        (&url_with(":hunter2"), true),
        ("off", false),
        ("\"ERROR\"\r", false),
        ("taskrunner=error", false),
    ] {
        let text = printed(command("run --group g --once-per 0 --ttl 0 -- true", &[]).env("RUST_LOG", value));
        assert_eq!(text.contains("--once-per is zero"), warns, "{value:?}: {text}");
    }
}

#[test]
#[ignore = "slow"]
fn every_subcommand_shows_the_librarys_warnings() {
    // The TLS warning needs a connection. This server closes each one, until the tests end.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let url = format!("rediss://:hunter2@{}#insecure", listener.local_addr().expect("it is bound"));
    thread::spawn(move || listener.incoming().for_each(drop));
    let warnings = ["certificate verification is off", "the group name \"backup"];
    for line in SUBCOMMANDS {
        assert_contains(&printed(&mut command(line, &["--group", "backup ", "--redis", &url])), &warnings);
    }
    let candidate = Campaign::start("backup ", &url, &[]);
    eventually(CAP, || {
        let log = candidate.stderr();
        if warnings.iter().all(|warning| log.contains(warning)) { Ok(()) } else { Err(log) }
    });
}
