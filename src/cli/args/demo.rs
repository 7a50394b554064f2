//! The options of `taskrunner demo`.

#[derive(Debug, clap::Args)]
pub(crate) struct DemoOptions {
    /// Explore the dashboard on a sample system instead; needs redis-server or valkey-server on the PATH
    #[arg(long)]
    pub(crate) dashboard: bool,

    /// The dashboard's loopback address; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", requires = "dashboard")]
    pub(crate) listen: String,
}
