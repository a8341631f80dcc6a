//! Re-exports and tests the checker for client histories. The checker lives in the harness because
//! tests with real processes use it too.

pub use harness::history::*;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Anomaly::*;
    use super::*;

    /// Parses operations that run one after the other. `a+1=2` appends 1 to `a` and gets the length
    /// 2. `a=12` reads the values 1 and 2. A last word `?` means no reply, and `!` a refusal.
    fn operation((index, text): (usize, &str)) -> Operation {
        let mut accesses = Vec::new();
        let mut seen = Vec::new();
        let mut outcome = None;
        for word in text.split(' ') {
            let Some((request, reply)) = word.split_once('=') else {
                outcome = Some(if word == "?" { Outcome::Unknown } else { Outcome::Refused });
                continue;
            };
            let (access, reply) = match request.split_once('+') {
                Some((key, value)) => (
                    Access::Append(key.into(), value.parse().unwrap()),
                    Seen::Length(reply.parse().unwrap_or(0)),
                ),
                None => (Access::Read(request.into()), Seen::List(values(reply))),
            };
            accesses.push(access);
            seen.push(reply);
        }
        let [started, ended] = [0, 1].map(|end| Duration::from_secs(2 * index as u64 + end));
        let outcome = outcome.unwrap_or(Outcome::Done(seen));
        Operation { node: String::new(), started, ended, accesses, outcome }
    }

    fn values(digits: &str) -> Vec<Value> {
        digits.bytes().map(|digit| Value::from(digit - b'0')).collect()
    }

    fn anomalies(history: &str, a: &str, b: &str) -> Vec<Anomaly> {
        let history: Vec<Operation> = history.split(", ").enumerate().map(operation).collect();
        let last = View::from([("a".into(), values(a)), ("b".into(), values(b))]);
        check(&history, &last).iter().map(|finding| finding.anomaly).collect()
    }

    #[test]
    fn a_write_without_a_reply_may_take_effect_late_or_never() {
        assert_eq!(anomalies("a+1= ?, a+2=1, a=2, a=21, b+3= ?, a+4= !", "21", ""), []);
    }

    #[test]
    fn a_pipeline_keeps_its_order() {
        let pipeline = ["a+1= ?", "a+2= ?"].map(|text| operation((0, text)));
        let findings = |last| check(&pipeline, &View::from([("a".into(), values(last))]));
        assert!(findings("12").is_empty() && findings("2").is_empty());
        assert_eq!(findings("21")[0].anomaly, Reordered);
    }

    #[test]
    fn each_anomaly_is_found() {
        assert_eq!(anomalies("a+1=1, a+2=2", "1", ""), [LostWrite]);
        assert_eq!(anomalies("a+1= ?, a=1", "", ""), [VanishedWrite]);
        assert_eq!(anomalies("a+1= ?, a+2=2", "2", ""), [VanishedWrite]);
        assert_eq!(anomalies("a+1=1, a=", "1", ""), [StaleRead]);
        assert_eq!(anomalies("a+1= ?, a=1, a=", "1", ""), [StaleRead]);
        assert_eq!(anomalies("a+1= b+2= ?", "1", ""), [PartialTransaction]);
        assert_eq!(anomalies("a+1= b+2= ?, a=1 b=", "1", "2"), [PartialTransaction]);
        assert_eq!(anomalies("a+1= ?, a= a+2=2", "12", ""), [BrokenIsolation]);
        assert_eq!(anomalies("a+1= !", "1", ""), [Phantom]);
        assert_eq!(anomalies("a+1=1", "11", ""), [Phantom]);
        assert_eq!(anomalies("a+1=1", "1", "1"), [Phantom]);
    }
}
