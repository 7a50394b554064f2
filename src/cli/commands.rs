//! What each subcommand does. `cron` and `dashboard` have folders of their own, beside this one.

pub(super) mod campaign;
pub(super) mod check;
pub(super) mod completions;
pub(super) mod demo;
pub(super) mod forget;
pub(super) mod groups;
pub(super) mod history;
pub(super) mod job;
pub(super) mod problems;
pub(super) mod queue;
pub(super) mod resign;
pub(super) mod run;
pub(super) mod shards;
pub(super) mod status;
