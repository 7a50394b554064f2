//! Parsing of whole command lines.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::CommandFactory;

use super::group::TlsOptions;
use super::lease::OnRenewError;
use super::*;
use crate::cli::output::{CliError, Format};

fn parse(line: &[&str]) -> Result<CampaignOptions, String> {
    let line: Vec<_> = ["taskrunner", "campaign"].iter().chain(line).map(OsString::from).collect();
    match Args::try_parse_from(&line) {
        Ok(Args { command: CliCommand::Campaign(options) }) => Ok(options),
        Ok(_) => panic!("another command"),
        Err(error) => Err(errors::message(error, &line)),
    }
}

fn refused(line: &[&str]) -> String {
    parse(line).err().expect("refused")
}

#[test]
fn the_definition_is_consistent() {
    Args::command().debug_assert();
}

#[test]
fn a_group_alone_gets_the_defaults() {
    let options = parse(&["--group", "g"]).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(options.target.group, "g");
    assert_eq!(options.lease.ttl, Duration::from_secs(5));
    assert_eq!(options.lease.wait, Duration::from_secs(6));
    assert_eq!(options.lease.jitter, Duration::from_millis(5));
    assert_eq!((options.lease.safety_margin, options.sample, options.lease.name), (None, None, None));
    assert_eq!((options.lease.strict, options.lease.longest_ttl), (None, None));
    assert_eq!(options.write_token, None);
    assert_eq!(options.lease.on_renew_error, OnRenewError::Demote);
    assert_eq!(options.format, Format::Text);
}

#[test]
fn every_option_is_read() {
    let line = "--group g --redis redis://h:1/2 --ttl 1s --wait 2s --jitter 0ms --name web-1 \
                    --on-renew-error retry --safety-margin 100ms --strict 2 --longest-ttl 9s --sample 500us --write-token /run/r --format json \
                    --tls-ca ca.pem --tls-cert me.pem --tls-key me.key";
    let line: Vec<&str> = line.split_whitespace().collect();
    let options = parse(&line).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(options.target.server.redis, "redis://h:1/2");
    assert_eq!(options.lease.ttl, Duration::from_secs(1));
    assert_eq!(options.lease.wait, Duration::from_secs(2));
    assert_eq!(options.lease.jitter, Duration::ZERO);
    assert_eq!(options.lease.safety_margin, Some(Duration::from_millis(100)));
    assert_eq!((options.lease.strict, options.lease.longest_ttl), (Some(2), Some(Duration::from_secs(9))));
    assert_eq!(options.sample, Some(Duration::from_micros(500)));
    assert_eq!(options.write_token, Some(PathBuf::from("/run/r")));
    assert_eq!(options.lease.name.as_deref(), Some("web-1"));
    assert_eq!(options.lease.on_renew_error, OnRenewError::Retry);
    assert_eq!(options.format, Format::Json);
    let TlsOptions { ca, cert, key } = options.target.server.tls;
    assert_eq!([ca, cert, key], ["ca.pem", "me.pem", "me.key"].map(|file| Some(PathBuf::from(file))));
}

#[test]
fn a_file_of_tls_that_is_missing_or_none_of_its_kind_is_refused_by_its_option() {
    let refused = |line: &[&str]| {
        let options = parse(&[&["--group", "g"], line].concat()).unwrap_or_else(|error| panic!("{error}"));
        match options.target.store() {
            Err(CliError::Usage(message)) => message,
            _ => panic!("{line:?} is not refused"),
        }
    };
    let message = refused(&["--tls-ca", "/nowhere/ca.pem"]);
    assert!(message.contains("--tls-ca: /nowhere/ca.pem"), "{message}");
    let message = refused(&["--tls-ca", "/dev/null"]);
    assert!(message.contains("certificate authority"), "{message}");
    let message = refused(&["--tls-cert", "/dev/null", "--tls-key", "/dev/null"]);
    assert!(message.contains("client certificate"), "{message}");
}

#[test]
fn a_bad_argument_is_answered_in_one_line_that_names_it() {
    let cases: &[(&[&str], &[&str])] = &[
        (&[], &["--group"]),
        (&["--group", "g", "--ttl", "soon"], &["'soon'", "--ttl", "5s or 250ms"]),
        (&["--group", "g", "--ttl", "5"], &["'5'", "--ttl"]),
        (&["--group", "g", "--ttl", ""], &["--ttl"]),
        (&["--group", "g", "--wait", "99999999999999999999s"], &["--wait", "5s or 250ms"]),
        (&["--group", "g", "--wait", "99999999999999999years"], &["--wait"]),
        (&["--group", "g", "--jitter=-5ms"], &["--jitter"]),
        (&["--group", "g", "--sample", "0s"], &["--sample", "100µs"]),
        (&["--group", "g", "--sample", "2days"], &["--sample", "one day"]),
        (&["--group", "g", "--name", ""], &["--name", "empty"]),
        (&["--group", "g", "--name", "a\nb"], &["--name", "control"]),
        (&["--group", "g", "--format", "yaml"], &["'yaml'", "text, json"]),
        (&["--group", "g", "--on-renew-error", "x"], &["demote, retry"]),
        (&["--group", "g", "--tls-cert", "f"], &["--tls-key"]),
        (&["--group", "g", "--tls-key", "f"], &["--tls-cert"]),
        (&["--group", "g", "--groop", "h"], &["--groop", "--group"]),
        (&["--group", "g", "more"], &["position 4", "after --group"]),
    ];
    for (line, parts) in cases {
        let message = refused(line);
        assert!(!message.contains('\n') && !message.starts_with("error"), "{message:?}");
        assert!(!message.contains("Usage") && !message.contains("--help"), "{message:?}");
        for part in *parts {
            assert!(message.contains(part), "{line:?}: {message:?} lacks {part:?}");
        }
    }
}

#[test]
fn a_url_in_the_wrong_place_does_not_show_its_password() {
    let url = "redis://me:se@cr'et \nsecret@host/";
    for line in [
        &["--group", "g", "--ttl", url][..],
        &["--group", "g", url],
        &["--group", "g", "--redis", "--name", url, url],
        &["--group", "g", "--rediss=redis://:secret@host"],
        &["--group", "g", "unix:///run/s.sock?pass=secret"],
        &["--group", "g", "--ttl", "unix:/run/s.sock?db=1&pass=secret"],
        &["--group", "g", "--wait", "redis:/me:secret@host"],
        &["--group", "g", "--jitter", "pass=secret"],
    ] {
        let message = refused(line);
        assert!(!message.contains("cr") && !message.contains("me:"), "{message:?}");
    }
}
