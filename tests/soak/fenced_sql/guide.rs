//! Reads the statements from the guide's page.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use super::Engine;

static PAGE: LazyLock<String> =
    LazyLock::new(|| fs::read_to_string("src/guide/fenced_writes.md").expect("tests run in the repository"));

/// The group's name, as in the page's programs.
pub(super) const GROUP: &str = "invoices";

/// The timeout that the page promises.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The guide's bound for a recovery with the default options: ttl + `wait` + 550 ms.
pub(super) const RECOVERY: Duration = Duration::from_millis(5000 + 6000 + 550);

/// What a transaction sends before and after its own statements.
pub(super) struct Recipe {
    /// Its last row is the highest token.
    pub(super) begin: String,
    pub(super) commit: &'static str,
}

impl Recipe {
    pub(super) fn new(engine: Engine, token: u64) -> Self {
        if engine == Engine::Postgres {
            let begin = format!("BEGIN; {}; {};", constant("TIMEOUTS"), constant("RAISE"));
            return Self { begin: bind(&begin, token), commit: "COMMIT;" };
        }

        let transaction = block(heading(engine), "sql", 1);
        let (begin, commit) = transaction.split_once("-- Pass the result").expect("a place for the check");
        let (_, commit) = commit.split_once('\n').expect("the comment ends");
        Self { begin: bind(begin, token), commit }
    }
}

pub(super) fn tables(engine: Engine) -> &'static str {
    block(heading(engine), "sql", 0)
}

/// The shell script that calls `psql`.
pub(super) fn script() -> &'static str {
    block("From a command", "sh", 0)
}

/// Begins a parallel transaction, without the timeouts. Its last row is the highest token.
pub(super) fn share(engine: Engine) -> String {
    let index = usize::from(engine == Engine::MariaDb);
    format!("BEGIN; {}", bind(block("Parallel transactions", "sql", index), 0))
}

/// A code block in this language, counted from the heading.
fn block(heading: &str, language: &str, index: usize) -> &'static str {
    let (_, section) = PAGE.split_once(&format!("# {heading}\n")).expect("the page has this heading");
    let mut blocks = section.split("```").filter_map(|part| part.strip_prefix(language)?.strip_prefix('\n'));
    blocks.nth(index).expect("the section has this block")
}

/// Fills in the parameters, as a driver would.
pub(super) fn bind(sql: &str, token: u64) -> String {
    let name = format!("'{GROUP}'");
    let token = token.to_string();
    sql.replace("$1", &name).replace(":name", &name).replace("$2", &token).replace(":token", &token)
}

fn heading(engine: Engine) -> &'static str {
    match engine {
        Engine::Postgres => "Postgres",
        Engine::MariaDb => "MySQL and MariaDB",
        Engine::Sqlite => "SQLite",
    }
}

/// A string constant of the Postgres program.
fn constant(name: &str) -> &'static str {
    let (_, rest) =
        PAGE.split_once(&format!("const {name}: &str = \"")).expect("the program has this constant");
    rest.split_once('"').expect("the string ends").0
}
