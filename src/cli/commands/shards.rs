//! `taskrunner shards`: who holds each shard of a group.

use serde_json::{Value, json};

use super::groups::report_wait;
use super::status::report_if_missing;
use crate::base::{escape_controls, millis};
use crate::cli::args::ShardsOptions;
use crate::cli::output::{CliError, Format, JsonObject, print};
use crate::election::{ShardsInspection, inspect_shards};
use crate::records::ShardOutages;

/// The exit status of `--check`.
const UNHEALTHY: u8 = 3;

pub(crate) fn run(options: &ShardsOptions) -> Result<(), CliError> {
    let group = options.target.group.as_str();
    let store = options.target.store()?;
    let found = inspect_shards(&store, group)?;
    if found.members.is_empty() && matches!(options.format, Format::Text) {
        report_if_missing(&store, group);
    }
    let outages = ShardOutages::of_unheld(&store, group, &found)?;
    match options.format {
        Format::Json => print(as_json(group, &found, &outages))?,
        Format::Text => {
            as_text(group, &found).into_iter().try_for_each(print)?;
            if let Some(parking) = outages.parking() {
                report_wait(group, &parking.describe("shard"));
            }
        }
    }
    let is_healthy = is_covered(&found) && !found.members.iter().any(|member| member.is_failing);
    if options.check && !is_healthy { Err(CliError::Status(UNHEALTHY)) } else { Ok(()) }
}

/// A gateway knows no shards, so with only gateways left no shard is listed as free.
pub(crate) fn is_covered(found: &ShardsInspection) -> bool {
    found.members.iter().any(|it| it.is_candidate) && found.shards.iter().all(|it| it.leader.is_some())
}

fn as_json(group: &str, found: &ShardsInspection, outages: &ShardOutages) -> String {
    let members = found
        .members
        .iter()
        .map(|it| json!({"id": it.id, "candidate": it.is_candidate, "known": it.known, "held": it.held, "failing": it.is_failing}));
    let shards = found.shards.iter().map(|shard| {
        let leader = shard.leader.as_ref();
        json!({
            "name": shard.name,
            "key": shard.key,
            "holder": leader.map(|it| &it.id),
            "token": leader.and_then(|it| it.token),
            "metadata": leader.and_then(|it| it.metadata.as_ref()),
            "remaining_ms": shard.remaining.map(millis),
            "parked_reason": outages.parked.get(&shard.name).map(|it| it.reason.as_str()),
        })
    });
    JsonObject::new("group", group)
        .field("members", Value::from_iter(members))
        .field("shards", Value::from_iter(shards))
        .end()
}

fn as_text(group: &str, found: &ShardsInspection) -> Vec<String> {
    if found.members.is_empty() {
        return vec![format!("no instance is sharing shards in group {group:?}")];
    }
    let members = found.members.iter().map(|member| {
        let state = match (member.is_failing, member.is_candidate) {
            (true, _) => "failing",
            (false, true) => "candidate",
            (false, false) => "drained",
        };
        [member.id.clone(), state.to_owned(), member.held.to_string(), member.known.to_string()]
    });
    let shards = found.shards.iter().map(|shard| {
        let nobody = if shard.remaining.is_some() { "parked" } else { "nobody" };
        let leader = shard.leader.as_ref();
        [
            shard.name.clone(),
            leader.map_or(nobody, |it| &it.id).to_owned(),
            leader.and_then(|it| it.token).map_or_else(|| "-".to_owned(), |token| token.to_string()),
            shard.remaining.map_or_else(|| "-".to_owned(), |left| format!("{} ms", millis(left))),
        ]
    });
    let members = table(["INSTANCE", "STATE", "HELD", "KNOWN"], members);
    [members, table(["SHARD", "HOLDER", "TOKEN", "REMAINING"], shards)].join(&String::new())
}

fn table(header: [&str; 4], rows: impl Iterator<Item = [String; 4]>) -> Vec<String> {
    let rows = rows.map(|row| row.map(|cell| escape_controls(&cell)));
    let rows: Vec<_> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let [first, second, third] =
        [0, 1, 2].map(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0));
    rows.iter().map(|[a, b, c, d]| format!("{a:first$}  {b:second$}  {c:third$}  {d}")).collect()
}
