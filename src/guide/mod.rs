//! The manual for people who run redis-rust. It covers what differs from Redis or is new. For
//! commands and directives, the documentation of Redis 7.2 applies.
//!
//! | chapter | contents |
//! |---|---|
//! | [`running`] | build, start, configuration, use as a cache |
//! | [`moving`] | data from Redis and Valkey, and the way back |
//! | [`containers`] | the image, its `redis-cli`, Compose, and a cluster in Kubernetes |
//! | [`streams`] | idempotent XADD, released entries, deletion after all groups |
//! | [`json`] | JSON documents, Bloom filters |
//! | [`vector_sets`] | similar vectors within one key |
//! | [`persistence`] | snapshots, the append-only file |
//! | [`search`] | indexes, queries and vectors, on one node and in a cluster |
//! | [`backup`] | one moment of all shards, restored into any shape |
//! | [`replication`] | replicas, and their links |
//! | [`group`] | three nodes that take over without Sentinel |
//! | [`cluster`] | create a cluster, failover |
//! | [`autopilot`] | a cluster that forms, grows, balances and heals by itself |
//! | [`one_server`] | any client uses a cluster like one server |
//! | [`shards`] | a cluster that loses no acknowledged write |
//! | [`migration`] | whole slots move in the background |
//! | [`shared`] | users, directives and libraries that reach all nodes |
//! | [`security`] | passwords and how to change them, the bus, users, the sandbox of scripts |
//! | [`scripts`] | what is new in scripts, and their debugger |
//! | [`tls`] | certificates by example, `cluster-secret` |
//! | [`monitoring`] | the page, troubles, metrics, alerts, health checks |
//! | [`logs`] | the server log, its levels and rotation |
//! | [`embedding`] | nodes and clusters inside a Rust program |
//! | [`differences`] | all intended differences from Redis 7.2 |
//! | [`limits`] | what is missing |
//! | [`testing`] | tests, simulations and benchmarks |
//! | [`changes`] | the releases, stable formats, how to upgrade |

#[doc = include_str!("installation.md")]
pub mod running {}

#[doc = include_str!("migrating-from-redis.md")]
pub mod moving {}

#[doc = include_str!("containers.md")]
pub mod containers {}

#[doc = include_str!("streams.md")]
pub mod streams {}

#[doc = include_str!("json.md")]
pub mod json {}

#[doc = include_str!("vector-sets.md")]
pub mod vector_sets {}

#[doc = include_str!("persistence.md")]
pub mod persistence {}

#[doc = include_str!("search.md")]
pub mod search {}

#[doc = include_str!("backup.md")]
pub mod backup {}

#[doc = include_str!("replication.md")]
pub mod replication {}

#[doc = include_str!("high-availability.md")]
pub mod group {}

#[doc = include_str!("cluster.md")]
pub mod cluster {}

#[doc = include_str!("autopilot.md")]
pub mod autopilot {}

#[doc = include_str!("proxy-mode.md")]
pub mod one_server {}

#[doc = include_str!("quorum-replication.md")]
pub mod shards {}

#[doc = include_str!("slot-migration.md")]
pub mod migration {}

#[doc = include_str!("cluster-wide-configuration.md")]
pub mod shared {}

#[doc = include_str!("security.md")]
pub mod security {}

#[doc = include_str!("scripting.md")]
pub mod scripts {}

#[doc = include_str!("tls.md")]
pub mod tls {}

#[doc = include_str!("monitoring.md")]
pub mod monitoring {}

#[doc = include_str!("logging.md")]
pub mod logs {}

#[doc = include_str!("embedding.md")]
pub mod embedding {}

#[doc = include_str!("differences.md")]
pub mod differences {}

#[doc = include_str!("limits.md")]
pub mod limits {}

#[doc = include_str!("testing.md")]
pub mod testing {}

#[doc = include_str!("changes.md")]
pub mod changes {}
