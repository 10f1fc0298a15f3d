//! Tests the Helm values accepted for compatibility with Kopiur's chart: each either takes effect or is listed in
//! the install notes as having none.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Chart, of_kind};

/// Runs all compatibility checks.
pub fn check(chart: &Chart) -> Result<()> {
    for key in ["webhook.tls.mode", "webhook.replicas", "observability.otel"] {
        let output = chart.helm("template", &[&format!("{key}=namespaced")]).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        let name = key.rsplit('.').next().unwrap_or(key);
        ensure!(
            !output.status.success() && error.contains(name),
            "{key} is not rejected by name: {error}"
        );
    }
    operator_settings(chart).context("operator settings")?;
    dashboards(chart).context("dashboards")?;
    cert_manager(chart).context("cert-manager")?;
    ignored_values(chart).context("ignored values")
}

fn find<'a>(objects: &'a [Value], kind: &str, name: &Value) -> Result<&'a Value> {
    let found = of_kind(objects, kind)
        .into_iter()
        .find(|object| object["metadata"]["name"] == *name);
    found.with_context(|| format!("{kind} {name} is not rendered"))
}

fn operator_pod(objects: &[Value]) -> Result<&Value> {
    Ok(&find(objects, "Deployment", &json!("holdfast-operator"))?["spec"]["template"]["spec"])
}

fn env<'a>(pod: &'a Value, name: &str) -> Result<&'a Value> {
    let mut variables = pod["containers"][0]["env"].as_array().into_iter().flatten();
    let variable = variables.find(|variable| variable["name"] == name);
    Ok(&variable.with_context(|| format!("{name} is not set"))?["value"])
}

fn operator_settings(chart: &Chart) -> Result<()> {
    let objects = chart.render(&[
        "crds.enabled=false,installScope=cluster,streamingLists=true,reconcileConcurrency=3,maxConcurrentJobs=6",
        "extraVolumes[0].name=ca,extraVolumes[0].configMap.name=roots",
        "extraVolumeMounts[0].name=ca,extraVolumeMounts[0].mountPath=/ca",
    ])?;
    let pod = operator_pod(&objects)?;
    ensure!(pod["volumes"] == json!([{ "name": "ca", "configMap": { "name": "roots" } }]));
    ensure!(pod["containers"][0]["volumeMounts"] == json!([{ "name": "ca", "mountPath": "/ca" }]));
    ensure!(env(pod, "KOPIUR_MAX_CONCURRENT_JOBS")? == "6");
    ensure!(env(pod, "KOPIUR_STREAMING_LISTS")? == "true");
    ensure!(env(pod, "KOPIUR_RECONCILE_CONCURRENCY")? == "3");
    ensure!(of_kind(&objects, "Certificate").is_empty());
    Ok(())
}

fn dashboards(chart: &Chart) -> Result<()> {
    let enabled =
        "crds.enabled=false,monitoring.dashboards.enabled=true,monitoring.dashboards.folder=Backups";
    let sidecar = chart.render(&[
        enabled,
        "monitoring.dashboards.folderAnnotation=target",
        "monitoring.dashboards.label=board,monitoring.dashboards.labelValue=backups",
    ])?;
    ensure!(of_kind(&sidecar, "GrafanaDashboard").is_empty());
    let objects = chart.render(&[
        enabled,
        "monitoring.dashboards.namespace=grafana",
        "monitoring.dashboards.grafanaOperator.enabled=true",
        "monitoring.dashboards.grafanaOperator.folder=Platform",
        "monitoring.dashboards.grafanaOperator.matchLabels.team=sre",
    ])?;
    let dashboards = of_kind(&objects, "GrafanaDashboard");
    ensure!(dashboards.len() == fs::read_dir(chart.path.join("dashboards"))?.count());
    for dashboard in dashboards {
        let spec = &dashboard["spec"];
        ensure!(spec["instanceSelector"] == json!({ "matchLabels": { "team": "sre" } }));
        ensure!(spec["folder"] == "Platform");
        let name = &spec["configMapRef"]["name"];
        let key = spec["configMapRef"]["key"].as_str().unwrap_or_default();
        let config_map = find(&objects, "ConfigMap", name)?;
        ensure!(config_map["data"][key].is_string());
        ensure!(
            [dashboard, config_map]
                .iter()
                .all(|object| object["metadata"]["namespace"] == "grafana")
        );
        ensure!(config_map["metadata"]["labels"]["grafana_dashboard"].is_null());
        let metadata = &find(&sidecar, "ConfigMap", name)?["metadata"];
        ensure!(metadata["annotations"]["target"] == "Backups");
        ensure!(metadata["labels"]["board"] == "backups");
    }
    Ok(())
}

fn cert_manager(chart: &Chart) -> Result<()> {
    let enabled = "crds.enabled=false,webhook.tls.mode=cert-manager";
    let name = json!("holdfast-serving-cert");
    let objects = chart.render(&[enabled])?;
    for certificate in of_kind(&objects, "Certificate") {
        find(&objects, "Issuer", &certificate["spec"]["issuerRef"]["name"])?;
    }
    let certificate = &find(&objects, "Certificate", &name)?["spec"];
    let pod = operator_pod(&objects)?;
    ensure!(certificate["dnsNames"][0] == "holdfast.holdfast-system.svc");
    ensure!(pod["volumes"][0]["secret"]["secretName"] == certificate["secretName"]);
    ensure!(pod["containers"][0]["volumeMounts"][0]["mountPath"] == *env(pod, "HOLDFAST_TLS_DIR")?);

    let objects = chart.render(&[
        enabled,
        "webhook.certManager.issuerRef.name=corp",
        "webhook.certManager.issuerRef.kind=ClusterIssuer",
    ])?;
    let issuer = json!({ "name": "corp", "kind": "ClusterIssuer", "group": "cert-manager.io" });
    ensure!(find(&objects, "Certificate", &name)?["spec"]["issuerRef"] == issuer);
    ensure!(of_kind(&objects, "Issuer").is_empty());
    Ok(())
}

/// Ignored values change no object. In particular, `webhook.failurePolicy` must not reach the quota webhook.
fn ignored_values(chart: &Chart) -> Result<()> {
    let schema = serde_json::from_slice(&fs::read(chart.path.join("values.schema.json"))?)?;
    let ignored = ignored_in(&schema, "");
    let base = ["quota.enforcement=true"];
    let mut settings = base.to_vec();
    settings.extend(ignored.iter().map(|(setting, _)| setting.as_str()));
    ensure!(settings.contains(&"webhook.failurePolicy=Ignore"));
    ensure!(
        chart.render(&settings)? == chart.render(&base)?,
        "an ignored value changes the rendered objects"
    );
    ensure!(!install_notes(chart, &base)?.contains("no effect"));
    let notes = install_notes(chart, &settings)?;
    for (_, note) in &ignored {
        ensure!(notes.contains(note), "the install notes lack {note:?}");
    }
    Ok(())
}

/// A `--set` argument and the expected install note for each value that the schema marks as having no effect.
fn ignored_in(schema: &Value, prefix: &str) -> Vec<(String, String)> {
    let mut ignored = Vec::new();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        if let Some(reason) = field["description"]
            .as_str()
            .and_then(|text| text.strip_prefix("No effect: "))
        {
            let assignment = match field["type"].as_str() {
                Some("boolean") => "=false",
                Some("integer") => "=3",
                Some("object") => ".key=value",
                Some("array") => "[0].key=value",
                _ => "=Ignore",
            };
            ignored.push((format!("{path}{assignment}"), format!("- {path}: {reason}")));
        }
        ignored.extend(ignored_in(field, &format!("{path}.")));
    }
    ignored
}

/// `helm template` omits the notes, so this renders them through a temporary chart that embeds them in an object.
fn install_notes(chart: &Chart, settings: &[&str]) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().to_path_buf();
    fs::create_dir(path.join("templates"))?;
    for file in [
        "Chart.yaml",
        "values.yaml",
        "ignored-values.yaml",
        "templates/NOTES.txt",
    ] {
        fs::copy(chart.path.join(file), path.join(file))?;
    }
    let template = r#"notes: {{ include "holdfast/templates/NOTES.txt" . | toJson }}"#;
    fs::write(path.join("templates/notes.yaml"), template)?;
    let objects = Chart {
        helm: chart.helm.clone(),
        path,
    }
    .render(settings)?;
    Ok(objects[0]["notes"]
        .as_str()
        .context("no install notes")?
        .to_owned())
}
