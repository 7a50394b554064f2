//! The settings, which all come from the environment.

use std::env::{self, VarError};

use crate::Result;

/// It has no `Debug`, because the URL can hold a password.
pub struct Settings {
    pub redis_url: String,
    /// The path of the SQLite file.
    pub database: String,
    pub workers: u32,
    /// `HOST:PORT` of a service that wants to hear of each confirmed order.
    pub webhook: Option<String>,
    /// `HOST:PORT` on which one instance reports the sales.
    pub report_address: String,
}

impl Settings {
    pub fn from_environment() -> Result<Self> {
        let workers = variable("SHOP_WORKERS")?.map_or(Ok(4), |text| text.parse());
        Ok(Self {
            redis_url: variable("REDIS_URL")?.unwrap_or_else(|| "redis://127.0.0.1:6379".to_owned()),
            database: variable("SHOP_DATABASE")?.unwrap_or_else(|| "shop.db".to_owned()),
            workers: workers.map_err(|_| "SHOP_WORKERS must be a number")?,
            webhook: variable("SHOP_WEBHOOK")?,
            report_address: variable("SHOP_REPORT")?.unwrap_or_else(|| "127.0.0.1:7400".to_owned()),
        })
    }
}

fn variable(name: &str) -> Result<Option<String>> {
    match env::var(name) {
        Ok(value) => Ok(Some(value)),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(format!("{name} is not UTF-8").into()),
    }
}
