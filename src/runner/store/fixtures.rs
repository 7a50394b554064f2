//! What the tests that decode replies share.

use redis::Value;

use super::QueueStore;
use crate::election::RedisStore;
use crate::redis::tests::bulk;

/// A store that is never connected.
pub(super) fn store(queue: &str) -> QueueStore {
    let redis = RedisStore::open("redis://127.0.0.1:1/").expect("a valid URL");
    QueueStore::new(redis, "g", &queue.into()).expect("a valid queue")
}

/// A reply to `TIME`.
pub(super) fn time() -> Value {
    Value::Array(vec![bulk("1790000000"), bulk("500000")])
}
