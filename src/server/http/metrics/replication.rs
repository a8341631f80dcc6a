//! Metrics of the links to a primary and to replicas, from the fields of INFO.

use clients::observe::fields::Fields;
use clients::observe::prometheus::{MetricKind, MetricsText, field};

/// Writes the metrics of the role that the node has.
pub fn write(fields: &Fields, sheet: &mut MetricsText) {
    if fields.get("master_link_status").is_some() {
        primary(fields, sheet);
    }
    if fields.groups("slave").next().is_some() {
        replicas(fields, sheet);
    }
}

/// Writes a replica's metrics about its link to the primary.
fn primary(fields: &Fields, sheet: &mut MetricsText) {
    let host = field(fields, "master_host");
    let port = field(fields, "master_port");
    let host = ("master_host", host.as_str());
    let port = ("master_port", port.as_str());

    let name = "master_link_up";
    sheet.begin(name, MetricKind::Gauge, "Whether the link to the primary works");
    sheet.labelled(name, &[host, port], &field(fields, "master_link_status"));
    for (name, help) in [
        ("master_last_io_seconds_ago", "Time since the last data from the primary"),
        ("master_sync_in_progress", "Whether a full sync is in progress"),
        ("slave_repl_offset", "Replication offset"),
    ] {
        sheet.begin(name, MetricKind::Gauge, help);
        sheet.labelled(name, &[host, port], &field(fields, name));
    }
    let read_only = field(fields, "slave_read_only");
    sheet.begin("slave_info", MetricKind::Gauge, "Properties of the replica");
    sheet.labelled("slave_info", &[host, port, ("read_only", &read_only)], "1");
}

/// Writes the offset and the lag of each connected replica.
fn replicas(fields: &Fields, sheet: &mut MetricsText) {
    for (name, help, value) in [
        ("connected_slave_offset_bytes", "Replication offset of a replica", "offset"),
        ("connected_slave_lag_seconds", "Time since the last acknowledgement of a replica", "lag"),
    ] {
        sheet.begin(name, MetricKind::Gauge, help);
        for (_, replica) in fields.groups("slave") {
            let [ip, port, state] = ["ip", "port", "state"].map(|part| field(replica, part));
            let labels = [("slave_ip", &*ip), ("slave_port", &*port), ("slave_state", &*state)];
            sheet.labelled(name, &labels, &field(replica, value));
        }
    }
}

#[cfg(test)]
mod tests {
    use clients::observe::fields::FieldValue;

    use super::*;

    fn written(fields: &Fields) -> String {
        let mut sheet = MetricsText::new(false);
        write(fields, &mut sheet);
        String::from_utf8(sheet.finish()).unwrap()
    }

    #[test]
    fn replicas_have_labels() {
        let mut fields = Fields::default();
        for (index, ip, state, offset) in [(0, "10.0.0.2", "online", 140), (1, "::1", "wait", 0)] {
            fields.add_group("slave", index, |parts| {
                parts.add("ip", ip);
                parts.add("port", 6379 + index);
                parts.add("state", state);
                parts.add("offset", offset);
                parts.add("lag", 1);
            });
        }
        let text = written(&fields);
        let labels = "{slave_ip=\"10.0.0.2\",slave_port=\"6379\",slave_state=\"online\"}";
        assert!(
            text.contains(&format!("redis_connected_slave_offset_bytes{labels} 140\n")),
            "{text}"
        );
        assert!(text.contains(&format!("redis_connected_slave_lag_seconds{labels} 1\n")), "{text}");
        assert_eq!(text.matches("slave_port=\"6380\"").count(), 2);
        assert!(!text.contains("master_link_up"));
    }

    #[test]
    fn a_replica_shows_its_primary() {
        let mut fields = Fields::default();
        fields.add("master_host", "10.0.0.1");
        fields.add("master_port", 6379);
        fields.add("master_link_status", FieldValue::Status(false, "down"));
        fields.add("slave_read_only", true);
        let text = written(&fields);
        let labels = "master_host=\"10.0.0.1\",master_port=\"6379\"";
        assert!(text.contains(&format!("redis_master_link_up{{{labels}}} 0\n")), "{text}");
        assert!(text.contains(&format!("redis_slave_info{{{labels},read_only=\"1\"}} 1\n")));
    }
}
