//! Rules for the syntax of schedules, time zones, buckets and ignore rules, which apply only to new values. The operator
//! does not evaluate them, so that a stored object keeps running (`docs/design/runtime.md#validation`).

use serde_json::{Value, json};

/// Before Kubernetes 1.33, the API server excuses no unchanged value in an update of the status.
pub(super) const UNCHANGED: &str = "oldSelf != null && oldSelf.hasValue() && oldSelf.value() == self";

/// Adds the rule for each field at and below `path` whose name has one.
pub(super) fn add_rules(node: &mut Value, path: &str) {
    let fields = node.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        add_rules(field, &format!("{path}.{name}"));
    }

    let (rule, message) = match path.rsplit('.').next() {
        _ if node["description"] == super::NOT_SUPPORTED => return,
        Some("cron") => (cron(), "must be a schedule such as '0 3 * * MON-FRI', '@daily' or '@every 6h'"),
        // The API server loads the zone as it does for a CronJob.
        Some("timezone") => (
            "self.matches('^[A-Z][^:]*$') && self != 'Local' && timestamp('2000-01-01T00:00:00Z').getHours(self) >= 0".into(),
            "must be a time zone such as Europe/Berlin or UTC",
        ),
        Some("bucket") => ("self.matches('^[-.:_A-Za-z0-9]+$')".into(), "must be only a name: put a path in prefix"),
        Some("ignoreRules") => (
            r"self.all(r, r.matches('^(\\\\.|[^\\[\\\\]|\\[(\\\\.|[^\\]\\\\])*\\])*$'))".into(),
            r"has a [ without a ]: write \[ for the character itself",
        ),
        _ => return,
    };
    let (rule, message) = (format!("{UNCHANGED} || {rule}"), format!("{path} {message}"));
    node["x-kubernetes-validations"] = json!([{ "rule": rule, "message": message, "optionalOldSelf": true }]);
}

/// Accepts the schedules of a CronJob, and also `H`, `L`, `W`, `#` and 7 for Sunday.
fn cron() -> String {
    const DAYS: &str = "mon|tue|wed|thu|fri|sat";
    const MONTHS: &str = "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec";
    const SPACE: &str = r"[[:space:]\\pZ]";
    let field = |value: &str, other: &str, suffix: &str| {
        let item =
            format!("([*?]|H([(][-0-9]+[)])?|0*({value})(-0*({value}))?{other})?(/0*[1-9][0-9]*)?{suffix}");
        format!("{item}(,{item})*")
    };
    let fields = [
        field("[1-5]?[0-9]", "", ""),
        field("1?[0-9]|2[0-3]", "", ""),
        field("[12]?[1-9]|[1-3]0|31", "|(?i:lw?|[0-9]+w)", ""),
        field(&format!("[1-9]|1[0-2]|(?i:{MONTHS})"), "", ""),
        "[+]?".to_owned() + &field(&format!("[0-7]|(?i:sun|{DAYS})"), "", "(#[1-5]|#?[Ll])?"),
    ]
    .join(&format!("{SPACE}+"));
    let reversed = |names: &str| -> Vec<_> {
        let pairs = names
            .match_indices('|')
            .map(|(at, _)| (&names[at + 1..at + 4], &names[..at]));
        pairs
            .map(|(name, earlier)| format!("{name}-({earlier})"))
            .collect()
    };
    let reversed = [reversed(DAYS), reversed(MONTHS)].concat().join("|");

    // Splitting each range would exceed the cost limit, so `10-12` is read as the number 10.12 and compared with 10.10.
    let ascend = |end: &str, factor: &str| {
        format!(
            r"self.replace('-', '.').findAll('[0-9]+[.]{end}\\b').all(r, double(int(double(r))) * {factor} < double(r) + 0.001)"
        )
    };
    format!(
        "self.matches('^ *@(hourly|daily|midnight|weekly|monthly|yearly|annually|every ([0-9]+([.][0-9]+)?(h|m|s|ms))+) *$') \
         || size(self.findAll('[!-~]+')) == 5 && self.matches('^{SPACE}*{fields}{SPACE}*$') && !self.matches('(?i){reversed}') \
         && {} && {}",
        ascend("[0-9]", "1.1"),
        ascend("[0-9]{2}", "1.01")
    )
}
