//! Gives files to the built `kubectl holdfast doctor -f`, and compares its answers with those of a real API server.

#[path = "../../api/tests/api_tests/validation/cases.rs"]
mod cases;

use holdfast_api::{crd, names};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

const MISSPELT: &str = "apiVersion: kopiur.home-operations.com/v1alpha1
kind: Snapshot
metadata: {name: one, creationTimestamp: null}
spec:
  policyRef: {name: wiki}
  description: null
  pinn: true # café
";
const FINDING: &str = "Snapshot one: spec.pinn is not a field of Snapshot";

fn run(path: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kubectl-holdfast"));
    command.args(["doctor", "-o", "json", "-f"]).arg(path);
    command.output().expect("the plugin starts")
}

/// The messages of the findings with this severity, for a directory with one file.
fn findings(severity: &str, file: impl AsRef<[u8]>) -> Vec<String> {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("a.yaml"), file).expect("written");
    std::fs::write(directory.path().join("foreign.yaml"), b"caf\xe9: {{").expect("written");

    let output = run(directory.path());
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let all = report["findings"].as_array().expect("a list").iter();
    all.filter(|finding| finding["severity"] == severity)
        .map(|finding| finding["message"].as_str().expect("a message").to_owned())
        .collect()
}

#[test]
fn file_is_read_however_it_was_saved() {
    let windows = format!("\u{feff}a: b\n--- # next\n{MISSPELT}").replace('\n', "\r\n");
    let utf16 = |to_bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(to_bytes).collect::<Vec<_>>();
    let concatenated = format!("\u{feff}a: b\n---\n\u{feff}{MISSPELT}");
    for file in [
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        windows.clone().into(),
        concatenated.into(),
    ] {
        assert_eq!(findings("Error", file), [FINDING]);
    }

    let latin1: Vec<u8> = MISSPELT.chars().map(|c| c as u8).collect();
    let unmarked_utf16 = MISSPELT
        .replace('é', "e")
        .bytes()
        .flat_map(|byte| [byte, 0])
        .collect();
    for file in [latin1, unmarked_utf16] {
        assert_eq!(
            findings("Error", file),
            ["The file is not UTF-8. Save it as UTF-8."]
        );
    }
    assert!(findings("Error", MISSPELT.replace("apiVersion", "apiversion"))[0].contains("apiVersion is not"));
}

#[test]
#[ignore = "slow"]
fn foreign_documents_do_not_fail_the_others() {
    let foreign = "kind: ConfigMap\ndata: {commit: 12e4567}\n---\n".repeat(3000);
    let template = "kind: Role\nrules: [{apiGroups: [kopiur.home-operations.com]}]\n{{- end }}\n---\n";
    assert_eq!(
        findings("Error", format!("{foreign}{template}{MISSPELT}")),
        [FINDING]
    );

    let items = format!("- {{commit: 12e4567, data: [{}]}}\n", "a,".repeat(260)).repeat(1000);
    let list = format!("kind: List\nitems:\n{items}- {}", MISSPELT.replace('\n', "\n  "));
    assert_eq!(findings("Error", list), [FINDING]);

    let found = findings(
        "Error",
        format!("a: b\n---\n{MISSPELT}{{{{ end }}}}\n---\n{MISSPELT}"),
    );
    assert!(
        found.len() == 2 && found[0].contains("at line 2") && found[1] == FINDING,
        "{found:?}"
    );
}

#[test]
fn endless_input_is_refused() {
    let output = run(Path::new("/dev/zero"));
    assert!(!output.status.success());
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("larger than 64 MiB"),
        "{output:?}"
    );
}

#[test]
fn ignore_rule_that_excludes_nothing_is_a_warning() {
    let spec = json!({
        "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "c" } }],
        "files": { "ignoreRules": ["./thumbs", "/cache", "*.{bak,old}"] },
    });
    let found = findings("Warning", object("SnapshotPolicy", spec).to_string());
    assert!(
        found.len() == 2 && found[0].contains("./thumbs") && found[1].contains("braces"),
        "{found:?}"
    );
}

fn object(kind: &str, spec: Value) -> Value {
    json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": { "name": "case" }, "spec": spec })
}

fn schema_of(crd: &Value) -> &Value {
    &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
}

/// An API server with copies of the CRDs in another API group, so that a test may change them.
struct Server {
    client: Client,
    group: &'static str,
    crds: Vec<Value>,
}

impl Server {
    async fn new(group: &'static str) -> Self {
        let path = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("HOLDFAST_E2E_CONTROL_PLANE is set");
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let kubeconfig = Kubeconfig::read_from(&path).expect("a kubeconfig");
        let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await;
        let client = Client::try_from(config.expect("a config")).expect("a client");

        let ours = crd::all()
            .into_iter()
            .filter(|crd| crd.spec.group == names::GROUP);
        let copies = ours.map(|mut crd| {
            crd.metadata.name = Some(format!("{}.{group}", crd.spec.names.plural));
            crd.spec.group = group.to_owned();
            crd.spec.names.short_names = None;
            crd.spec.names.categories = None;
            json!(crd)
        });
        let crds = copies.collect();
        Self { client, group, crds }
    }

    fn crd(&self, object: &Value) -> &Value {
        let found = self
            .crds
            .iter()
            .find(|crd| crd["spec"]["names"]["kind"] == object["kind"]);
        found.expect("a known kind")
    }

    /// The error message, or `None` if the request succeeds.
    async fn send(&self, method: &str, url: &str, content_type: &str, body: &Value) -> Option<String> {
        let request = http::Request::builder()
            .method(method)
            .uri(url)
            .header("content-type", content_type);
        let request = request.body(body.to_string().into_bytes()).expect("a request");
        let error = self.client.request_text(request).await.err()?;
        let kube::Error::Api(status) = error else {
            panic!("{error}")
        };
        Some(status.message)
    }

    async fn install(&self, crd: &Value) {
        let name = crd["metadata"]["name"].as_str().expect("a name");
        let url =
            format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}?fieldManager=tests");
        assert_eq!(
            self.send("PATCH", &url, "application/apply-patch+yaml", crd)
                .await,
            None
        );
    }

    fn url(&self, object: &Value) -> String {
        let spec = &self.crd(object)["spec"];
        let scope = if spec["scope"] == "Cluster" {
            ""
        } else {
            "namespaces/default/"
        };
        let plural = spec["names"]["plural"].as_str().expect("a plural");
        format!("/apis/{}/{}/{scope}{plural}", self.group, names::VERSION)
    }

    async fn create(&self, object: &Value, query: &str) -> Option<String> {
        let mut copy = object.clone();
        copy["apiVersion"] = json!(format!("{}/{}", self.group, names::VERSION));
        self.send(
            "POST",
            &format!("{}?{query}", self.url(object)),
            "application/json",
            &copy,
        )
        .await
    }

    /// Waits until the API server gives the expected kind of answer, because it loads a CRD asynchronously.
    async fn until(&self, object: &Value, is_accepted: bool) {
        for _ in 0..600 {
            if self.create(object, "dryRun=All").await.is_none() == is_accepted {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("{object}: {:?}", self.create(object, "dryRun=All").await);
    }

    /// Installs the CRDs, and returns a valid object of each kind.
    async fn install_all(&self) -> Vec<Value> {
        for crd in &self.crds {
            self.install(crd).await;
        }
        let valid = cases::all(cases::Validator::ApiServer)
            .into_iter()
            .filter(|case| case.error.is_none());
        let valid: Vec<_> = valid.map(|case| case.object).collect();
        for object in &valid {
            self.until(object, true).await;
        }
        valid
    }
}

/// The first error of `doctor -f` for each object. The objects get distinct names.
fn errors(objects: &mut [Value]) -> Vec<Option<String>> {
    let mut stream = String::new();
    for (n, object) in objects.iter_mut().enumerate() {
        let name = object["metadata"]["name"].as_str().expect("a name");
        object["metadata"]["name"] = json!(format!("{name}-{n}"));
        stream += &format!("---\n{object}\n");
    }
    let found = findings("Error", stream);
    let of = |object: &Value| {
        let name = format!(" {}: ", object["metadata"]["name"].as_str().expect("a name"));
        found.iter().find(|message| message.contains(&name)).cloned()
    };
    objects.iter().map(of).collect()
}

/// The same values in each run, so that a failure can be repeated.
fn sample<S: Strategy>(strategy: S, count: usize) -> Vec<S::Value> {
    let mut runner = TestRunner::deterministic();
    (0..count)
        .map(|_| strategy.new_tree(&mut runner).expect("a value").current())
        .collect()
}

/// Sets a field that `steps` select to a value near a limit of its `schema`, or to one of another type.
fn mutate(schema: &Value, value: &mut Value, steps: &[Index]) {
    let (step, rest) = steps.split_first().expect("enough steps");
    let goes_deeper = rest.len() > 1 && rest[rest.len() - 1].index(8) > 0;
    let fields = schema["properties"]
        .as_object()
        .filter(|fields| !fields.is_empty());

    if goes_deeper && let Some(fields) = fields {
        // Fields that are set come up more often, because they have their required siblings.
        let set = fields.keys().filter(|name| value.get(name).is_some());
        let names: Vec<_> = fields.keys().chain(set.clone()).chain(set).collect();
        let name = *step.get(&names);
        return mutate(&fields[name], &mut value[name], &rest[..rest.len() - 1]);
    }
    if goes_deeper && schema["type"] == "array" {
        if value.get(0).is_none() {
            *value = json!([null]);
        }
        return mutate(&schema["items"], &mut value[0], &rest[..rest.len() - 1]);
    }

    let mut choices = json!([
        null, true, false, 0, -1, 1.5, 1_u64 << 40, "", " ", "a", "My_Name", "a\n", "a/b", "1h", "5Gi", "é",
        "2026-02-30T00:00:00Z", "2026-01-01 00:00:00Z", [], [null], ["a"], [{}], {}, { "a": 1 }, { "a": null }, { "a": "b" },
    ]);
    let choices = choices.as_array_mut().expect("a list");
    for extra in [0, 1, 1, 1] {
        let limit = |keyword: &str| Some(schema[keyword].as_f64()? as usize + extra);
        let item = value.get(0).cloned().unwrap_or(json!("a"));
        choices.extend(limit("maxLength").map(|n| json!("a".repeat(n))));
        choices.extend(limit("maxItems").map(|n| json!(vec![item; n])));
        choices.extend(limit("maxProperties").map(|n| (0..n).map(|n| (format!("k{n}"), "a")).collect()));
        choices.extend(limit("maximum").map(|n| json!(n)));
        choices.extend(schema["minimum"].as_f64().map(|n| json!(n as i64 - extra as i64)));
    }
    *value = step.get(choices).clone();
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn doctor_rejects_each_random_manifest_that_the_api_server_rejects() {
    let server = Server::new("random.example.org").await;
    let valid = server.install_all().await;

    let mut answers = Vec::new();
    for case in cases::all(cases::Validator::ApiServer) {
        let answer = server.create(&case.object, "dryRun=All").await;
        answers.push((case, answer));
    }
    cases::assert_answers(&answers);

    let mut objects = Vec::new();
    for (mut object, steps) in sample((select(valid.clone()), any::<[Index; 16]>()), 3000) {
        let schema = &schema_of(server.crd(&object))["properties"]["spec"];
        mutate(schema, &mut object["spec"], &steps);
        objects.push(object);
    }
    for (path, value) in [
        ("Spec", json!({})),
        ("metadata.name", json!("My_Name")),
        ("metadata.lables", json!({ "a": "b" })),
        ("metadata.labels.a", json!(1)),
    ] {
        let mut object = valid[0].clone();
        cases::set(&mut object, path, value);
        objects.push(object);
    }

    let (mut rejected, mut problems) = (0, Vec::new());
    for (error, object) in errors(&mut objects).into_iter().zip(&objects) {
        let answer = server.create(object, "dryRun=All&fieldValidation=Strict").await;
        rejected += usize::from(answer.is_some());
        if let (Some(answer), None) = (answer, error) {
            problems.push(format!("{object}: {answer}"));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!((1500..2900).contains(&rejected), "{rejected} were rejected");
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn random_schedule_is_accepted_if_a_cron_job_accepts_it_and_refused_if_it_cannot_run() {
    let server = Server::new("schedules.example.org").await;
    server.install_all().await;

    let field = |value: &str| format!(r"(\*|\*|\?|({value})(-({value}))?)(/[0-9]|||||)(,({value}))?");
    let fields = [
        field("[0-6]?[0-9]"),
        field("[0-2]?[0-9]"),
        field("[0-2]?[0-9]|32"),
        field("[0-9]|1[0-3]"),
        field("[0-8]"),
        field("jan|FEB|May|sep|dec|June"),
        field("sun|MON|Wed|fri|sat|Sunday"),
    ];
    let [minute, hour, day, month, weekday, month_name, weekday_name] = &fields;
    let pattern = format!(
        r" ?({minute}|0) +({hour}|3)[ \t]({day}|\*) ({month}|{month_name}|\*) ({weekday}|{weekday_name}|\*) ?"
    );
    let every = r"@every ([0-9]{1,2}h)?([0-9]{1,2}(\.5)?[msd])?";
    let crons = [(pattern.as_str(), 1000), (every, 50)].map(|(pattern, count)| sample(pattern, count));
    let schedule = |cron| json!({ "policyRef": { "name": "p" }, "schedule": { "cron": cron } });
    let crons = crons.concat();
    let mut objects: Vec<_> = crons
        .iter()
        .map(|cron| object("SnapshotSchedule", schedule(cron)))
        .collect();

    let (mut accepted, mut problems) = (0, Vec::new());
    for ((error, object), cron) in errors(&mut objects).into_iter().zip(&objects).zip(&crons) {
        let pod = json!({ "restartPolicy": "Never", "containers": [{ "name": "c", "image": "i" }] });
        let spec = json!({ "schedule": cron, "jobTemplate": { "spec": { "template": { "spec": pod } } } });
        let cron_job = json!({ "metadata": { "name": "case" }, "spec": spec });
        let url = "/apis/batch/v1/namespaces/default/cronjobs?dryRun=All";
        let is_cron_job = server
            .send("POST", url, "application/json", &cron_job)
            .await
            .is_none();

        let answer = server.create(object, "dryRun=All").await;
        accepted += usize::from(is_cron_job);
        if (is_cron_job && answer.is_some()) || answer.is_some() != error.is_some() {
            problems.push(format!(
                "{cron:?}: CronJob {is_cron_job}, API server {answer:?}, doctor {error:?}"
            ));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!((100..950).contains(&accepted), "{accepted} were accepted");
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn stored_object_with_a_refused_value_stays_editable() {
    let server = Server::new("stored.example.org").await;
    let s3 = json!({ "bucket": "bucket/shop", "auth": { "secretRef": { "name": "keys" } } });
    let objects = [
        (
            "SnapshotSchedule",
            json!({ "policyRef": { "name": "p" }, "schedule": { "cron": "0 3 * * Sunday", "timezone": "UTC+2" } }),
            json!({ "schedule": { "suspend": true } }),
        ),
        (
            "SnapshotPolicy",
            json!({ "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "c" } }], "files": { "ignoreRules": ["["] } }),
            json!({ "files": { "ignoreCacheDirs": true } }),
        ),
        (
            "Repository",
            json!({ "backend": { "s3": s3 }, "encryption": { "passwordSecretRef": { "name": "s" } } }),
            json!({ "backend": { "s3": { "region": "eu" } } }),
        ),
        (
            "SnapshotPolicy",
            json!({
                "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "c" } }],
                "trigger": { "manual": "v1", "concurrency": "Forbid" },
            }),
            json!({ "suspend": true }),
        ),
        (
            "Maintenance",
            json!({
                "repository": { "name": "r" }, "readiness": { "mode": "RunOutcome" },
                "mover": { "cache": { "contentCacheSize": { "percent": 60 } } },
            }),
            json!({ "mover": { "cache": { "metadataCacheSize": "1Gi" } } }),
        ),
    ];

    for (kind, spec, edit) in objects {
        let object = object(kind, spec);
        let crd = server.crd(&object);
        let mut earlier = crd.clone();
        earlier["spec"]["versions"][0]["schema"]["openAPIV3Schema"] =
            json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        server.install(&earlier).await;
        server.until(&object, true).await;
        assert_eq!(server.create(&object, "").await, None);

        server.install(crd).await;
        let mut new = object.clone();
        new["metadata"]["name"] = json!("new");
        server.until(&new, false).await;

        let url = format!("{}/case", server.url(&object));
        let status = json!({ "status": { "observedGeneration": 1 } });
        for (url, patch) in [
            (url.clone(), json!({ "spec": edit })),
            (format!("{url}/status"), status),
        ] {
            assert_eq!(
                server
                    .send("PATCH", &url, "application/merge-patch+json", &patch)
                    .await,
                None
            );
        }
        if object["spec"]["trigger"].is_object() {
            let patch = json!({ "spec": { "trigger": { "manual": "v2" } } });
            let refusal = server
                .send("PATCH", &url, "application/merge-patch+json", &patch)
                .await;
            assert!(
                refusal
                    .expect("a new value is refused")
                    .contains("spec.trigger is not supported")
            );
        }
        assert_eq!(
            server.send("DELETE", &url, "application/json", &json!({})).await,
            None
        );
    }
}
