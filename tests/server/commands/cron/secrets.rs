//! The output that is stored of a failed run has its error, and no secret.

use taskrunner::election::RunOutcome::Failed;

use super::*;

#[test]
fn secrets_reach_the_log_but_neither_redis_nor_the_notification() {
    in_both_modes(|mode| {
        let script = "set -x; DB_PASSWORD=hunter2-traced; set +x
            echo $API_TOKEN $SMTP_PASS; echo no postgres://app:hunter2-url@db >&2; exit 1";
        let job = JobFixture::new(mode, "", script);
        job.fleet.write("crontab", &format!("SMTP_PASS=hunter2-file\n{}", job.fleet.read("crontab")));
        let mut command = job.command("first", &["--notify", "cat > input; echo >> notified"]);
        let machine = Process::capture(command.env("API_TOKEN", "hunter2-inherited"));
        job.fleet.wait_for_leader(job.group, "first");
        job.control("run");

        job.fleet.wait_for_lines("notified", 1);
        let output = job.wait_for_runs(&[Failed]).remove(0).output;
        assert!(output.ends_with("no postgres://app:***@db\n") && !output.contains("hunter2"), "{output}");
        assert_eq!(job.fleet.read("input"), output);
        for secret in ["hunter2-traced", "hunter2-inherited", "hunter2-url"] {
            machine.prints(secret);
        }
    });
}

#[test]
fn the_error_is_stored_after_the_steps_that_came_before_it() {
    in_both_modes(|mode| {
        // So many steps keep their reader busy while the error arrives.
        let job = JobFixture::new(mode, "", "seq 10000; echo disk full >&2; exit 1");
        let _machine = job.lead(&[]);
        job.control("run");
        let output = job.wait_for_runs(&[Failed]).remove(0).output;
        assert!(output.ends_with("\n10000\ndisk full\n"), "{output}");
    });
}
