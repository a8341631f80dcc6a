//! Combines the INFO replies of all primaries, so that the fields about the data describe the whole
//! cluster. All other fields describe the proxy node.

use std::collections::BTreeMap;

use base::numbers::bytes_to_human;
use base::resp::Encoded;

use super::join::text_of;

/// How the primaries' values of a field become one.
#[derive(Clone, Copy)]
pub enum FieldTotal {
    Sum,
    /// A sum of limits, in which 0 stands for no limit.
    Limit,
    Min,
    Max,
    /// `ok` if all values are.
    Status,
}

impl FieldTotal {
    /// The rule for the shards of one process, which share its memory and its limits. Unlike a
    /// cluster, they also add up their clients and their work.
    pub fn of_shards(name: &str) -> Option<FieldTotal> {
        const SUMMED_PREFIXES: &[&str] = &[
            "acl_access_denied_",
            "active_defrag_hits",
            "active_defrag_key_",
            "active_defrag_misses",
            "aof_base_size",
            "aof_buffer_length",
            "aof_current_size",
            "aof_delayed_fsync",
            "blocked_clients",
            "change_feed_disk_bytes",
            "change_feed_retained_bytes",
            "connected_clients",
            "current_save_keys_",
            "evicted_",
            "expired_subkeys",
            "forwarding_",
            "instantaneous_input",
            "instantaneous_ops",
            "instantaneous_output",
            "lazyfree",
            "mem_aof",
            "mem_clients",
            "mem_not_counted",
            "mem_replication",
            "pubsub_clients",
            "rdb_last_load_",
            "rejected_connections",
            "standby_held_slots",
            "standby_incomplete_slots",
            "standby_slots",
            "total_",
            "tracking_total_",
            "used_memory",
        ];

        match name {
            "maxmemory" | "used_memory_rss" | "total_system_memory" => None,
            "loading" => Some(FieldTotal::Max),
            _ if SUMMED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => {
                Some(FieldTotal::Sum)
            }
            _ => FieldTotal::in_cluster(name),
        }
    }

    pub(super) fn in_cluster(name: &str) -> Option<FieldTotal> {
        Some(match name {
            "used_memory"
            | "used_memory_rss"
            | "used_memory_peak"
            | "used_memory_overhead"
            | "used_memory_dataset"
            | "rdb_changes_since_last_save"
            | "expired_keys"
            | "evicted_keys"
            | "blessed_keys"
            | "keyspace_hits"
            | "keyspace_misses" => FieldTotal::Sum,
            "maxmemory" => FieldTotal::Limit,
            "rdb_last_save_time" => FieldTotal::Min,
            "rdb_bgsave_in_progress"
            | "aof_rewrite_in_progress"
            | "aof_rewrite_scheduled"
            | "backup_in_progress" => FieldTotal::Max,
            "rdb_last_bgsave_status" | "aof_last_bgrewrite_status" | "aof_last_write_status" => {
                FieldTotal::Status
            }
            _ => return None,
        })
    }

    fn combine(self, values: &[&str]) -> Option<String> {
        let numbers = values.iter().filter_map(|value| value.parse::<u64>().ok());
        let number = match self {
            FieldTotal::Limit if values.contains(&"0") => Some(0),
            FieldTotal::Sum | FieldTotal::Limit => numbers.reduce(u64::saturating_add),
            FieldTotal::Min => numbers.min(),
            FieldTotal::Max => numbers.max(),
            FieldTotal::Status => {
                return Some(
                    values.iter().find(|value| **value != "ok").unwrap_or(&"ok").to_string(),
                );
            }
        };
        number.map(|number| number.to_string())
    }
}

/// Returns `own_text` with the totals of `replies`. If some primaries have not answered, an
/// additional section says how many the totals lack.
pub(super) fn combine(
    own_text: &str,
    replies: &[Encoded<'_>],
    rule_of: fn(&str) -> Option<FieldTotal>,
) -> String {
    let texts: Vec<&str> =
        replies.iter().filter_map(|&reply| str::from_utf8(text_of(reply)?).ok()).collect();
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in texts.iter().flat_map(|text| text.lines()) {
        if let Some((name, value)) = line.split_once(':')
            && rule_of(name).is_some()
        {
            values.entry(name).or_default().push(value);
        }
    }
    let total_of = |name: &str| rule_of(name)?.combine(values.get(name)?);

    // Only the shards of one process are asked for these sections.
    let mut counted = vec![("# Commandstats", "cmdstat_"), ("# Errorstats", "errorstat_")];
    counted.retain(|(title, _)| texts.iter().any(|text| text.contains(title)));

    let mut text = String::with_capacity(own_text.len());
    for line in own_text.lines().filter(|line| parse_db_line(line).is_none()) {
        if counted.iter().any(|(_, prefix)| line.starts_with(prefix)) {
            continue;
        }

        let name = line.split(':').next().unwrap_or_default();
        let total = match name.strip_suffix("_human") {
            Some(name) => total_of(name).and_then(|total| total.parse().ok()).map(bytes_to_human),
            None => total_of(name),
        };
        match total {
            Some(total) => text.extend([name, ":", &total, "\r\n"]),
            None => text.extend([line, "\r\n"]),
        }
        if line == "# Keyspace" {
            text += &keyspace_lines(&texts);
        } else if let Some((_, prefix)) = counted.iter().find(|(title, _)| line == *title) {
            text += &counter_lines(&texts, prefix);
        }
    }

    if texts.len() < replies.len() {
        text += &format!("\r\n# Proxy\r\nmissing_primaries:{}\r\n", replies.len() - texts.len());
    }
    text
}

/// Sums the lines that begin with `prefix`, which look like `cmdstat_get:calls=2,usec=5`.
fn counter_lines(texts: &[&str], prefix: &str) -> String {
    let mut groups: BTreeMap<&str, Vec<(&str, u64)>> = BTreeMap::new();
    let lines = texts.iter().flat_map(|text| text.lines()).filter(|line| line.starts_with(prefix));
    for (group, fields) in lines.filter_map(|line| line.split_once(':')) {
        let sums = groups.entry(group).or_default();
        for (name, value) in fields.split(',').filter_map(|field| field.split_once('=')) {
            let value = value.parse().unwrap_or(0);
            match sums.iter_mut().find(|(known, _)| *known == name) {
                Some((_, sum)) => *sum = sum.saturating_add(value),
                None => sums.push((name, value)),
            }
        }
    }

    let mut text = String::new();
    for (group, sums) in groups {
        let sum_of = |wanted| sums.iter().find(|(name, _)| *name == wanted).map_or(0, |sum| sum.1);
        let usec_per_call = sum_of("usec") as f64 / sum_of("calls").max(1) as f64;
        let fields = sums.iter().map(|&(name, sum)| match name {
            "usec_per_call" => format!("{name}={usec_per_call:.2}"),
            _ => format!("{name}={sum}"),
        });
        text += &format!("{group}:{}\r\n", fields.collect::<Vec<_>>().join(","));
    }
    text
}

/// Sums the nodes' `Keyspace` lines, which look like `db0:keys=5,expires=1,avg_ttl=70`.
fn keyspace_lines(texts: &[&str]) -> String {
    let mut dbs: BTreeMap<usize, Vec<(&str, f64)>> = BTreeMap::new();
    for (db, fields) in texts.iter().flat_map(|text| text.lines()).filter_map(parse_db_line) {
        let sums = dbs.entry(db).or_default();
        let weight = expiring(&fields);
        for (name, value) in fields {
            let value = if name == AVERAGE { value * weight } else { value };
            match sums.iter_mut().find(|(known, _)| *known == name) {
                Some((_, sum)) => *sum += value,
                None => sums.push((name, value)),
            }
        }
    }

    let mut text = String::new();
    for (db, sums) in dbs {
        let divisor = |name| if name == AVERAGE { expiring(&sums).max(1.0) } else { 1.0 };
        let fields = sums.iter().map(|&(name, sum)| format!("{name}={:.0}", sum / divisor(name)));
        text += &format!("db{db}:{}\r\n", fields.collect::<Vec<_>>().join(","));
    }
    text
}

/// The only field that is not a count. It is averaged, weighted by the number of keys with a TTL.
const AVERAGE: &str = "avg_ttl";

/// Returns the number of keys with a TTL, from the fields of a `Keyspace` line.
fn expiring(fields: &[(&str, f64)]) -> f64 {
    fields.iter().find(|(name, _)| *name == "expires").map_or(0.0, |(_, count)| *count)
}

/// Parses a line of the `Keyspace` section into the database number and its numeric fields.
fn parse_db_line(line: &str) -> Option<(usize, Vec<(&str, f64)>)> {
    let (db, fields) = line.strip_prefix("db")?.split_once(':')?;
    let fields = fields.split(',').filter_map(|field| field.split_once('='));
    let fields = fields.filter_map(|(name, value)| Some((name, value.parse().ok()?)));
    Some((db.parse().ok()?, fields.collect()))
}
