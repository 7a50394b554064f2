//! The limits of a [stored task](crate::runner::model::StoredTask).

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{Limit, Limits};
use crate::runner::error::Error;
use crate::runner::model::task::stored::fixed_key;

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(in crate::runner::model) struct StoredLimits {
    all: Vec<LimitWithKey>,
    coalesces: bool,
    debounce: Option<(Duration, Duration)>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct LimitWithKey {
    count: u32,
    period: Option<Duration>,
    burst: Option<u32>,
    key: Option<String>,
}

impl Limits {
    pub(in crate::runner::model) fn store(
        &self,
        task: &str,
        payload: &RawValue,
    ) -> Result<StoredLimits, Error> {
        let store = |limit @ &Limit { count, period, burst, .. }: &Limit| {
            Ok(LimitWithKey { count, period, burst, key: self.key(limit, task, payload)? })
        };
        let all = self.all.iter().map(store).collect::<Result<_, Error>>()?;
        Ok(StoredLimits { all, coalesces: self.coalesces, debounce: self.debounce })
    }
}

impl From<StoredLimits> for Limits {
    fn from(StoredLimits { all, coalesces, debounce }: StoredLimits) -> Self {
        let limit = |LimitWithKey { count, period, burst, key }| Limit {
            count,
            period,
            burst,
            key: key.map(fixed_key),
        };
        Self { all: all.into_iter().map(limit).collect(), has_stray_burst: false, coalesces, debounce }
    }
}
