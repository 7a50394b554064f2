//! `run` on a terminal, which `script` provides.

use super::*;

/// Runs `taskrunner run` with this shell text as its arguments. Its messages go to the scene's file.
fn on_terminal(scene: &Scene, arguments: &str) -> Process {
    let line =
        format!("exec env --default-signal \"$PROGRAM\" run --group {} {arguments} 2>> $OUT", scene.group);
    let mut command = Command::new("script");
    command.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("SHELL", "/bin/sh");
    command
        .env("PROGRAM", env!("CARGO_BIN_EXE_taskrunner"))
        .env("REDIS_URL", scene.server.url())
        .env("OUT", scene.out());
    Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()))
}

#[test]
fn a_prompt_fails_with_a_message() {
    for command in ["cat /dev/tty", "sh -c 'stty -echo < /dev/tty; true'", "timeout 1h cat /dev/tty"] {
        let scene = Scene::new();
        assert_eq!(
            on_terminal(&scene, &format!("--grace 1h -- {command}")).wait().code(),
            Some(74),
            "{command}"
        );
        scene.wait_for("tried to use the terminal");
    }
}

#[test]
fn the_command_reads_empty_input_and_may_write_to_the_terminal() {
    let scene = Scene::new();
    assert_eq!(
        on_terminal(&scene, "-- sh -c 'cat && echo hello > /dev/tty && exit 7'").wait().code(),
        Some(7)
    );
}

#[test]
fn a_standby_exits_when_its_terminal_closes() {
    let scene = Scene::new();
    let _leader = scene.start(&[], SERVE);
    scene.wait_for("leads");
    let terminal = on_terminal(&scene, "--try-for 1m -- true");
    scene.wait_for("waiting for");
    drop(terminal);
    scene.wait_for("the terminal has closed");
}
