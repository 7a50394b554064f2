//! The guide, `--help` and the shell completions agree with the program.

use std::process::Command;

use harness::command_line::taskrunner;
use harness::run;

const COMMAND_LINE: &str = include_str!("../../../src/guide/command_line.md");
const REFERENCE: &str = include_str!("../../../src/guide/command_reference.md");
const CRONTAB: &str = include_str!("../../../src/guide/crontab.md");
const README: &str = include_str!("../../../README.md");

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = run(command);
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[track_caller]
fn bash(script: &str) -> String {
    let script = format!("taskrunner() {{ \"$0\" \"$@\"; }}; {script}");
    output(Command::new("bash").args(["-c", &script, env!("CARGO_BIN_EXE_taskrunner")]))
}

#[test]
fn every_documented_command_line_uses_existing_options() {
    let help = output(&mut taskrunner(&["run", "--help"]));
    let texts = [COMMAND_LINE, REFERENCE, CRONTAB, README, &help].map(|text| text.replace("\\\n", ""));
    let spans = texts.iter().flat_map(|text| text.split(['\n', '`', '|', '#']));
    let examples: Vec<_> = spans
        .filter_map(|span| span.rsplit_once("taskrunner ")?.1.split(" -- ").next())
        .filter(|arguments| arguments.contains("--group") && !arguments.contains('<'))
        .collect();
    assert!(examples.len() > 20, "{examples:?}");
    for arguments in examples {
        bash(&format!("taskrunner {arguments} --help"));
    }
}

#[test]
fn the_guide_has_the_defaults_and_exit_statuses_of_the_help() {
    let help = output(&mut taskrunner(&["run", "--help"]));
    for option in ["--ttl", "--on-renew-error", "--grace", "--linger", "--missed"] {
        let (_, rest) = help.split_once(&format!("{option} <")).expect(option);
        let (default, _) =
            rest.split_once("[default: ").and_then(|(_, rest)| rest.split_once(']')).expect(option);
        let row = format!("| `{option}` | `{default}` |");
        assert!(COMMAND_LINE.contains(&row) || CRONTAB.contains(&row), "{row}");
    }
    for line in help.split_once("Exit status:").expect("it has them").1.lines().skip(1) {
        let (status, _) = line.trim().split_once("  ").expect(line);
        assert!(COMMAND_LINE.contains(&format!("\n| {status} |")), "{line}");
    }
}

#[test]
fn the_short_help_of_run_fits_on_a_screen_and_the_long_one_has_headings() {
    let [short, long] = ["-h", "--help"].map(|flag| output(taskrunner(&["run", flag]).env("COLUMNS", "80")));
    assert!(short.lines().count() <= 30 && short.contains("--cron"), "{short}");
    let parts = ["\nOptions:", "--restart\n", "\nSchedules:", "\nThe lease:", "--jitter <", "\nTLS:"];
    assert!(parts.map(|part| long.find(part).expect(part)).is_sorted(), "{long}");
}

#[test]
fn completions_offer_subcommands_options_and_values_but_no_internals() {
    for (words, expected) in [("ru", "run"), ("run --cr", "--cron"), ("run --missed s", "skip"), ("kee", "")]
    {
        let offered = bash(&format!(
            "eval \"$(taskrunner completions bash)\"; COMP_WORDS=(taskrunner {words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); \
             _taskrunner taskrunner ${{COMP_WORDS[COMP_CWORD]}} ${{COMP_WORDS[COMP_CWORD - 1]}}; echo ${{COMPREPLY[@]}}"
        ));
        assert_eq!(offered.trim(), expected);
    }
    for shell in ["zsh", "fish", "elvish", "powershell"] {
        let script = output(&mut taskrunner(&["completions", shell]));
        assert!(script.contains("once-per") && !script.contains("keeper"), "{shell}");
    }
}
