//! User code that runs before every dispatch.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::base::caught;
use crate::runner::error::{Error, ErrorKind};

type DispatchHook = dyn Fn(&str, &mut BTreeMap<String, String>) + Send + Sync;

/// The functions that change the headers of every dispatch, in order.
#[derive(Clone, Default)]
pub(crate) struct DispatchHooks(Vec<Arc<DispatchHook>>);

impl DispatchHooks {
    pub(crate) fn add(&mut self, hook: impl Fn(&str, &mut BTreeMap<String, String>) + Send + Sync + 'static) {
        self.0.push(Arc::new(hook));
    }

    pub(super) fn apply(&self, task: &str, headers: &mut BTreeMap<String, String>) -> Result<(), Error> {
        caught(|| self.0.iter().for_each(|hook| hook(task, headers))).map_err(|panic| {
            Error::new(
                ErrorKind::Panicked,
                format!("on_dispatch panicked, so task {task:?} was not dispatched: {panic}"),
            )
        })
    }
}

impl fmt::Debug for DispatchHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DispatchHooks").field(&self.0.len()).finish()
    }
}
