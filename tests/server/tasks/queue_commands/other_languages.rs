//! The guide's examples of dispatching without Rust.

use harness::tools;

use super::*;

fn example(language: &str) -> &'static str {
    let page = include_str!("../../../../src/guide/dispatching.md");
    let (_, rest) = page.split_once(&format!("```{language}\n")).expect("the page has the example");
    rest.split_once("```").expect("it ends").0
}

#[test]
fn a_rust_worker_runs_the_tasks_of_the_python_example() {
    let Some(python) = tools::python() else { return };
    let shop = Shop::new();
    let (ids, _) = shop.spawn(&mut Command::new(python)).input(example("python")).exits(0);
    let urgent = ids.lines().nth(1).expect("two ids");
    assert_eq!(shop.json(&format!("show {urgent} --queue urgent"))[0]["headers"], json!({"tenant": "7"}));

    let (work, runs) = noting::<Value>();
    let _runner = shop.instance().task("mail", work).start().expect("it starts");
    let mut mails = [(); 2].map(|()| runs.recv_timeout(CAP).expect("it runs").0);
    mails.sort_by_key(Value::to_string);
    assert_eq!(column(&mails, "to"), json!(["ada@example.com", "zoë@example.com"]));
}

#[test]
fn the_shell_example_dispatches_an_urgent_and_a_delayed_task() {
    let shop = Shop::new();
    shop.shell(example("sh")).exits(0);
    let tasks = shop.json("list");
    assert_eq!(column(&tasks, "queue"), json!(["urgent", "queue"]));
    assert_eq!(column(&tasks, "state"), json!(["waiting", "delayed"]));
}
