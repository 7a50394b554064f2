//! The targets of the command line's own log messages. Users filter by them in `RUST_LOG`, so they do not follow the code.

pub(crate) const ARGS_SCHEDULE: &str = "taskrunner::args::schedule";
pub(crate) const ARGS_WARNINGS: &str = "taskrunner::args::warnings";
pub(crate) const DASHBOARD_ACCESS: &str = "taskrunner::dashboard::access";
pub(crate) const DASHBOARD_OUTAGES: &str = "taskrunner::dashboard::outages";
pub(crate) const DASHBOARD_ROUTES: &str = "taskrunner::dashboard::routes";
pub(crate) const HTTP_INSTANCE: &str = "taskrunner::http::instance";
pub(crate) const HTTP_JOB_METRICS: &str = "taskrunner::http::job_metrics";
pub(crate) const OUTPUT: &str = "taskrunner::output";
pub(crate) const QUEUE_WARNINGS: &str = "taskrunner::queue::warnings";
pub(crate) const RUNS: &str = "taskrunner::runs";
pub(crate) const WRITER: &str = "taskrunner::writer";
