//! The options that select a group and its Redis server.

use std::env;
use std::path::PathBuf;

use super::values::check_pem_file;
use crate::cli::output::{CliError, usage};
use crate::election::{RedisStore, Tls};

// Without `Debug`, because the URL can contain a password.
/// A group, and the Redis that it is on.
#[derive(clap::Args)]
pub(crate) struct GroupOptions {
    /// Group name, shared by all instances that elect one leader
    #[arg(long, value_name = "NAME")]
    pub(crate) group: String,

    #[command(flatten)]
    pub(crate) server: RedisOptions,
}

#[derive(clap::Args)]
pub(crate) struct RedisOptions {
    // Without a value parser, because clap shows a value that a parser refuses.
    /// Redis URL
    #[arg(
        long,
        value_name = "URL",
        long_help = REDIS_URL,
        env = "REDIS_URL",
        hide_env_values = true,
        default_value = "redis://127.0.0.1:6379"
    )]
    pub(crate) redis: String,

    /// Keep each group's lease in the key PREFIX + group name, such as that of an existing lock
    #[arg(long, value_name = "PREFIX")]
    pub(crate) lease_prefix: Option<String>,

    #[command(flatten)]
    pub(crate) tls: TlsOptions,
}

#[derive(clap::Args)]
pub(crate) struct TlsOptions {
    /// Trust only the certificates in this PEM file: a CA's, or the server's own to pin it; enables TLS
    #[arg(long = "tls-ca", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,

    /// Client certificate (PEM file); enables TLS. Each new connection reads the TLS files again
    #[arg(long = "tls-cert", value_name = "FILE", requires = "key")]
    pub(crate) cert: Option<PathBuf>,

    /// Private key for --tls-cert (PEM file)
    #[arg(long = "tls-key", value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
}

impl GroupOptions {
    pub(crate) fn store(&self) -> Result<RedisStore, CliError> {
        self.server.store()
    }
}

impl RedisOptions {
    pub(crate) fn store(&self) -> Result<RedisStore, CliError> {
        let mut store = RedisStore::open(&self.redis).map_err(|error| {
            let is_from_env = env::var("REDIS_URL").is_ok_and(|url| url == self.redis);
            usage(format!("{}: {error}", if is_from_env { "REDIS_URL" } else { "--redis" }))
        })?;
        if let Some(prefix) = &self.lease_prefix {
            store = store.with_lease_prefix(prefix);
        }
        let TlsOptions { ca, cert, key } = &self.tls;
        if ca.is_none() && cert.is_none() {
            return Ok(store);
        }
        let mut tls = Tls::default();
        if let Some(ca) = ca {
            check_pem_file("--tls-ca", ca).map_err(usage)?;
            tls = tls.with_ca_file(ca).map_err(|error| usage(format!("--tls-ca: {error}")))?;
        }
        if let (Some(cert), Some(key)) = (cert, key) {
            check_pem_file("--tls-cert", cert).map_err(usage)?;
            check_pem_file("--tls-key", key).map_err(usage)?;
            tls = tls
                .with_client_certificate_files(cert, key)
                .map_err(|error| usage(format!("--tls-cert and --tls-key: {error}")))?;
        }
        Ok(store.with_tls(tls))
    }
}

const REDIS_URL: &str = "\
URL of the Redis server, cluster or Sentinels:
  redis://USER:PASSWORD@HOST:PORT/DATABASE
  unix:///PATH
  redis-cluster://USER:PASSWORD@HOST:PORT,HOST:PORT
  redis-sentinel://USER:PASSWORD@HOST,HOST/NAME/DATABASE

The login, port and database are optional. For TLS, replace redis
with rediss. A URL with a password leaves the process list as soon
as taskrunner has started.";
