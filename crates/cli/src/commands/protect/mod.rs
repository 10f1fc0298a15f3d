//! `kubectl holdfast protect`: creates a SnapshotPolicy and a SnapshotSchedule for PVCs, and takes the first backup.
//!
//! The command only creates objects. It skips a PVC that a policy already backs up
//! (`docs/design/plugin.md#setup-commands`).

mod choose;
mod targets;

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::policy::CopyMethod;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_core::schedule::cron;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim, Pod};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::client::connect::{self, Connection, RequestInfo};
use crate::client::diagnosis::checks;
use crate::client::inventory::Inventory;
use crate::client::kinds::Kind;
use crate::client::objects::{self, Scope};
use crate::client::{runs, snapshots};
use crate::terminal::backup::{BackupOptions, back_up};
use crate::terminal::prompt;
use crate::terminal::submit::Flags;
use targets::Group;

const NIGHTLY: &str = "H 2 * * *";

const EXAMPLES: &str = "The policy and the schedule are named after the PVC or workload by default.

Examples:
  kubectl holdfast protect photos
  kubectl holdfast protect statefulset/db --schedule @hourly
  kubectl holdfast protect --all --keep daily=30,monthly=12
  kubectl holdfast protect deployment/wiki --dry-run -o yaml";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A PVC, or a deployment, statefulset, daemonset or pod as KIND/NAME.
    #[arg(value_name = "PVC|KIND/NAME", required_unless_present = "all")]
    targets: Vec<String>,
    /// Protect each PVC of the namespace that no policy backs up.
    #[arg(long, conflicts_with_all = ["targets", "name"])]
    all: bool,
    /// NAME or clusterrepository/NAME. Needed only if there are several.
    #[arg(long)]
    repository: Option<String>,
    /// Cron expression, or a macro such as @hourly. H is a stable, arbitrary value.
    #[arg(long, value_name = "CRON", default_value = NIGHTLY)]
    schedule: String,
    /// Time zone of the schedule, such as Europe/Berlin. Defaults to the repository's, then UTC.
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Backups to keep. Defaults to latest=3,daily=14,weekly=8,monthly=6, and hourly=24 for frequent schedules.
    #[arg(long, value_name = "PERIOD=COUNT", value_delimiter = ',')]
    keep: Vec<String>,
    /// How to read the volume. Defaults to snapshot if its storage supports that, and else direct.
    #[arg(long, value_name = "METHOD", value_parser = ["snapshot", "clone", "direct"], ignore_case = true)]
    copy_method: Option<String>,
    /// Back up as root. The namespace must allow that.
    #[arg(long)]
    privileged: bool,
    /// Do not ask for confirmation if the repository already has backups of a PVC.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    flags: Flags,
}

impl Args {
    /// The value of `--copy-method`, and what a backup then reads.
    fn copy_method(&self) -> Option<(CopyMethod, &'static str)> {
        Some(match self.copy_method.as_deref()?.to_lowercase().as_str() {
            "snapshot" => (CopyMethod::Snapshot, "a point-in-time VolumeSnapshot"),
            "clone" => (CopyMethod::Clone, "a clone of the volume"),
            _ => (CopyMethod::Direct, "the live volume"),
        })
    }
}

/// What the choices depend on.
#[derive(Default)]
struct NamespaceState {
    namespace: String,
    inventory: Inventory,
    /// Without Holdfast's own.
    pods: Vec<Pod>,
    /// The VolumeSnapshotClasses; `None` if the user may not list them.
    classes: Option<Vec<DynamicObject>>,
    allows_root: bool,
}

/// The objects to create for one group of PVCs.
struct PolicyPlan {
    policy: Value,
    schedule: Value,
    pvcs: Vec<String>,
    /// The choices and their reasons.
    summary: String,
}

/// The default schedule in words, and any other as it is written.
pub fn describe_schedule(cron: &str) -> &str {
    if cron == NIGHTLY {
        "daily between 02:00 and 03:00"
    } else {
        cron
    }
}

/// Plans a policy and a schedule for each target, checks them all with a server-side dry run, creates them, and takes
/// the first backups.
///
/// # Errors
/// Creates nothing if a target or flag is invalid, or if admission rejects the dry run. If a first backup fails, the
/// policies and schedules remain.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let flags = &args.flags;
    let namespace = &connection.namespace;
    ensure!(
        flags.name.is_none() || args.targets.len() == 1,
        "--name needs exactly one PVC or workload"
    );
    let state = NamespaceState::read(connection).await?;
    let mut groups = Vec::new();
    for target in &args.targets {
        groups.push(targets::resolve(connection, target, &state.inventory.pvcs).await?);
    }
    if args.all {
        groups.extend(state.unprotected().iter().map(|pvc| Group::of_pvc(pvc)));
    }
    let (plans, notes) = state.plan(args, groups)?;
    for note in &notes {
        flags.say(note)?;
    }
    if plans.is_empty() {
        flags.say("There is nothing more to protect.")?;
        return Ok(String::new());
    }
    if flags.dry_run.as_deref() != Some("client") {
        // A rejected schedule must not leave a policy that never runs.
        for plan in &plans {
            runs::create::<SnapshotPolicy>(connection, &plan.policy, true).await?;
            runs::create::<SnapshotSchedule>(connection, &plan.schedule, true).await?;
        }
    }
    if flags.dry_run.is_some() {
        for plan in &plans {
            flags.say(&plan.summary)?;
        }
        flags.say(&format!(
            "Applying the manifests takes no backup before the schedule's first run. To back up at once:\n    \
             kubectl holdfast backup {} -n {namespace}",
            match plans.as_slice() {
                [only] => only.policy["metadata"]["name"].as_str().unwrap_or_default(),
                _ => "POLICY",
            }
        ))?;
        let manifests = plans.into_iter().flat_map(|plan| [plan.policy, plan.schedule]);
        return flags.preview_all(&Vec::from_iter(manifests));
    }
    let earlier = state.earlier_backups(&plans);
    if earlier > 0 {
        flags.say(&format!(
            "{earlier} earlier backups of these PVCs belong to no policy. The new policy may take them over and prune \
             them, and its first backup becomes the newest. If you are recovering from a disaster, restore first. To \
             list them:\n    kubectl holdfast snapshots -n {namespace}"
        ))?;
        prompt::confirm("Protect the PVCs as they are now?", args.yes)?;
    }
    let mut policies: Vec<SnapshotPolicy> = Vec::new();
    for plan in &plans {
        policies.push(runs::create(connection, &plan.policy, false).await?);
        runs::create::<SnapshotSchedule>(connection, &plan.schedule, false).await?;
        flags.say(&plan.summary)?;
    }
    // `--name` names the policy, not its first Snapshot.
    let mut unnamed = flags.clone();
    unnamed.name = None;
    let result = Box::pin(back_up(
        connection,
        &policies,
        &BackupOptions::default(),
        &unnamed,
    ))
    .await;
    if result.is_err() {
        let name = match policies.as_slice() {
            [only] => only.name_any(),
            _ => "POLICY".to_owned(),
        };
        flags.say(&format!(
            "The policy and the schedule exist, but a first backup has not succeeded. To change the policy and try \
             again:\n    kubectl edit kopiasp/{name} -n {namespace}\n    kubectl holdfast backup {name} -n {namespace}"
        ))?;
    }
    result
}

impl NamespaceState {
    async fn read(connection: &Connection) -> Result<Self> {
        let namespace = connection.namespace.as_str();
        let scope = Scope {
            all_namespaces: false,
            selector: None,
        };
        let mut inventory = Inventory::read(connection, &scope).await?;
        if inventory.pvcs.is_empty() {
            // The inventory hides a missing permission.
            inventory.pvcs = objects::list(connection, Some(namespace), None).await?;
        }
        let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotClass");
        let resource = ApiResource::from_gvk_with_plural(&kind, "volumesnapshotclasses");
        let api = Api::<DynamicObject>::all_with(connection.client.clone(), &resource);
        let classes = match connect::list(&api).await {
            Ok(classes) => Some(classes),
            Err(kube::Error::Api(status)) if status.code == 404 => Some(Vec::new()),
            Err(error) if RequestInfo::forbidden(&error) => None,
            Err(error) => return Err(objects::failed("list", &resource.plural, None, error)),
        };
        let own = Api::<Namespace>::all(connection.client.clone())
            .get(namespace)
            .await;
        let no_movers = format!("!{}", names::OP_LABEL);
        Ok(Self {
            namespace: namespace.to_owned(),
            inventory,
            pods: objects::list(connection, Some(namespace), Some(&no_movers)).await?,
            classes,
            allows_root: own.is_ok_and(|own| {
                own.annotations()
                    .get(names::PRIVILEGED_MOVERS)
                    .is_some_and(|v| v == "true")
            }),
        })
    }

    fn unprotected(&self) -> BTreeSet<String> {
        let all = self.inventory.uncovered_pvcs();
        all.iter()
            .filter_map(|pvc| Some(pvc.split_once('/')?.1.to_owned()))
            .collect()
    }

    /// The number of restore points of the planned PVCs that no policy manages.
    fn earlier_backups(&self, plans: &[PolicyPlan]) -> usize {
        let pvcs = plans.iter().flat_map(|plan| &plan.pvcs);
        let paths = BTreeSet::from_iter(pvcs.map(|pvc| format!("/pvc/{pvc}")));
        let all = self.inventory.typed::<Snapshot>();
        all.iter()
            .filter(|s| snapshots::policy(s).is_none() && snapshots::is_restore_point(s))
            .filter(|s| snapshots::path(s).is_some_and(|path| paths.contains(path)))
            .count()
    }

    /// Returns the plans, and a note for each PVC that is skipped.
    fn plan(&self, args: &Args, groups: Vec<Group>) -> Result<(Vec<PolicyPlan>, Vec<String>)> {
        let namespace = &self.namespace;
        let policies = self.inventory.typed::<SnapshotPolicy>();
        let mut plans = Vec::new();
        let mut notes = Vec::new();
        let mut open = self.unprotected();
        for mut group in groups {
            let mut pvcs = Vec::new();
            let mut protected = Vec::new();
            for name in &group.pvcs {
                let found = self.inventory.pvcs.iter().find(|pvc| pvc.name_any() == *name);
                let pvc = found.with_context(|| {
                    format!("there is no PVC {name} in namespace {namespace}: list them with `kubectl get pvc -n {namespace}`")
                })?;
                let is_bound = pvc.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some());
                let covering = Vec::from_iter(
                    policies
                        .iter()
                        .filter(|policy| policy.reported_pvcs().contains(&name.as_str())),
                );
                if let Some(policy) = covering.first().map(|policy| policy.name_any()) {
                    protected.push((name.clone(), covering));
                    notes.push(format!(
                        "Policy {policy} already backs up PVC {name}. To change it: kubectl edit kopiasp/{policy} -n {namespace}"
                    ));
                } else if !open.remove(name) {
                    notes.push(format!(
                        "Skipped PVC {name}, which is temporary, stores a repository or was named twice."
                    ));
                } else if is_bound {
                    pvcs.push(pvc);
                } else {
                    ensure!(
                        args.all,
                        "PVC {name} has no volume yet: start its application first"
                    );
                    notes.push(format!(
                        "Skipped PVC {name}, which has no volume yet. Protect it once it is bound."
                    ));
                }
            }
            if pvcs.is_empty() {
                for (pvc, covering) in &protected {
                    self.ensure_flags_hold(args, pvc, covering)?;
                }
            } else {
                group.name = args.flags.name.clone().unwrap_or(group.name);
                plans.push(self.plan_group(args, &group, &pvcs)?);
            }
        }
        Ok((plans, notes))
    }

    /// Fails unless one of the `policies` of a protected PVC already does what the flags ask for.
    fn ensure_flags_hold(&self, args: &Args, pvc: &str, policies: &[&SnapshotPolicy]) -> Result<()> {
        let mut problems = Vec::new();
        for policy in policies {
            let Some(problem) = self.difference(args, policy)? else {
                return Ok(());
            };
            problems.push(format!(
                "policy {} already backs up PVC {pvc}, but {problem}",
                policy.name_any()
            ));
        }
        bail!("nothing was changed: {}", problems.join("\n"))
    }

    /// Describes the first setting in which the policy differs from the flags, with the command that changes it.
    fn difference(&self, args: &Args, policy: &SnapshotPolicy) -> Result<Option<String>> {
        let name = policy.name_any();
        let namespace = &self.namespace;
        let patch = |spec: Value| {
            let patch = json!({ "spec": spec });
            format!("kubectl patch kopiasp/{name} -n {namespace} --type=merge -p '{patch}'")
        };
        let spec = json!(policy.spec);
        if let Some(argument) = &args.repository {
            let (wanted, _) = self.repository(Some(argument.as_str()))?;
            let mut all = Vec::from_iter(policy.spec.repository_refs().map(|own| json!(own)));
            let is_wanted = |own: &Value| own["name"] == wanted["name"] && own["kind"] == wanted["kind"];
            if !all.iter().any(is_wanted) {
                all.push(wanted);
                let fix = if policy.spec.hooks.is_some() {
                    format!(
                        "A policy with hooks has one repository. Create a copy of it:\n    kubectl get kopiasp/{name} -n {namespace} -o yaml"
                    )
                } else {
                    let command = patch(json!({ "repository": null, "repositories": all }));
                    format!("To back up there too:\n    {command}")
                };
                return Ok(Some(format!("not to {argument}. {fix}")));
            }
        }
        let mut wanted = Vec::new();
        if let Some((method, _)) = args.copy_method() {
            wanted.push(("copyMethod", json!(method)));
        }
        if !args.keep.is_empty() {
            wanted.push(("retention", choose::retention(&args.keep, &args.schedule)?.0));
        }
        if args.privileged {
            wanted.push(("mover", json!({ "privilegedMode": true })));
        }
        for (field, value) in wanted {
            let holds = match value.as_object() {
                Some(fields) => fields.iter().all(|(key, value)| spec[field][key] == *value),
                None => spec[field] == value,
            };
            if !holds {
                let command = patch(json!({ field: value }));
                return Ok(Some(format!(
                    "with another spec.{field}. To change it:\n    {command}"
                )));
            }
        }
        let mut schedules = self.inventory.typed::<SnapshotSchedule>();
        schedules.retain(|schedule| checks::schedules(schedule, policy));
        let is_requested = |schedule: &SnapshotSchedule| {
            let times = json!(schedule.spec.schedule);
            (args.schedule == NIGHTLY || times["cron"] == args.schedule.as_str())
                && args
                    .timezone
                    .as_deref()
                    .is_none_or(|zone| times["timezone"] == zone)
        };
        if (args.schedule == NIGHTLY && args.timezone.is_none()) || schedules.iter().any(is_requested) {
            return Ok(None);
        }
        Ok(Some(match schedules.first() {
            Some(schedule) => format!(
                "on another schedule. To change it:\n    kubectl edit snapshotschedules.{}/{} -n {namespace}",
                names::GROUP,
                schedule.name_any()
            ),
            None => format!(
                "has no schedule. This prints a command that creates one:\n    kubectl holdfast doctor -n {namespace}"
            ),
        }))
    }

    fn plan_group(&self, args: &Args, group: &Group, pvcs: &[&PersistentVolumeClaim]) -> Result<PolicyPlan> {
        let name = &group.name;
        let namespace = &self.namespace;
        let is_taken = self.inventory.objects.iter().any(|(kind, object)| {
            ["SnapshotPolicy", "SnapshotSchedule"].contains(&kind.name.as_str()) && object.name_any() == *name
        });
        ensure!(
            !is_taken,
            "a policy or schedule named {name} already exists: choose another name with --name"
        );
        let pvc_names = Vec::from_iter(pvcs.iter().map(|pvc| pvc.name_any()));

        cron::parse(&args.schedule, "").context("--schedule is invalid")?;
        let (retention, keeps) = choose::retention(&args.keep, &args.schedule)?;
        let (method, reads) = match args.copy_method() {
            Some((method, reads)) => (method, reads.to_owned()),
            None => choose::copy_method(pvcs, self.classes.as_deref())?,
        };
        let (reference, repository) = self.repository(args.repository.as_deref())?;
        let mut spec = json!({
            "repository": reference, "sources": self.sources(group, pvcs), "copyMethod": method, "retention": retention,
        });
        if repository["credentialProjection"]["allowed"] == true {
            spec["credentialProjection"] = json!({ "enabled": true });
        }
        let mut notes = String::new();
        if method == CopyMethod::Direct {
            notes.push_str("\nFiles that change during a backup can be inconsistent. A database needs a snapshot or a dump.");
        }
        let allow_root = format!(
            "kubectl annotate namespace {namespace} {}=true  # with GitOps, set it in Git",
            names::PRIVILEGED_MOVERS
        );
        ensure!(
            self.allows_root || !args.privileged || args.flags.dry_run.is_some(),
            "namespace {namespace} does not allow backups as root. An administrator can allow them:\n    {allow_root}"
        );
        let needs_root = pvc_names
            .iter()
            .any(|pvc| choose::is_used_by_root(&self.pods, pvc));
        let user = if args.privileged || (needs_root && self.allows_root) {
            spec["mover"] = json!({ "privilegedMode": true });
            "root"
        } else if needs_root {
            notes.push_str(&format!(
                "\nThe application may run as root, but backups in this namespace may not. If a backup cannot read a \
                 file:\n    {allow_root}\n    kubectl patch kopiasp/{name} -n {namespace} --type=merge -p \
                 '{{\"spec\":{{\"mover\":{{\"privilegedMode\":true}}}}}}'"
            ));
            "not root"
        } else {
            "the application's user"
        };

        let mut times = json!({ "cron": args.schedule });
        if let Some(zone) = &args.timezone {
            ensure!(
                jiff::tz::TimeZone::get(zone).is_ok(),
                "--timezone {zone} is not a time zone such as Europe/Berlin"
            );
            times["timezone"] = json!(zone);
        }
        let zone = args
            .timezone
            .as_deref()
            .or(repository["scheduleDefaults"]["timezone"].as_str());
        let when = describe_schedule(&args.schedule);
        let manifest = |kind: &str, spec: Value| {
            let metadata = json!({ "name": name, "namespace": namespace });
            json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": metadata, "spec": spec })
        };
        let plan = PolicyPlan {
            summary: format!(
                "Policy {name} backs up PVC {} to repository {}.\n  Reads: {reads}\n  User: {user}\n  Schedule: {when} ({})\n  \
                 Keeps: {keeps}{notes}\n",
                pvc_names.join(", "),
                reference["name"].as_str().unwrap_or_default(),
                zone.unwrap_or("UTC"),
            ),
            policy: manifest("SnapshotPolicy", spec),
            schedule: manifest(
                "SnapshotSchedule",
                json!({ "policyRef": { "name": name }, "schedule": times }),
            ),
            pvcs: pvc_names,
        };
        runs::validate(&plan.policy)?;
        runs::validate(&plan.schedule)?;
        Ok(plan)
    }

    /// Uses the group's labels, so that later replicas are backed up too, unless the labels also match other PVCs.
    fn sources(&self, group: &Group, pvcs: &[&PersistentVolumeClaim]) -> Vec<Value> {
        let matches = |pvc: &PersistentVolumeClaim| {
            let has = |(key, value): (&String, &String)| pvc.labels().get(key) == Some(value);
            group.labels.as_ref().is_some_and(|labels| labels.iter().all(has))
        };
        let is_exact = self
            .inventory
            .pvcs
            .iter()
            .all(|pvc| !matches(pvc) || pvcs.contains(&pvc));
        let named = pvcs.iter().filter(|pvc| !(is_exact && matches(pvc)));
        let mut sources = Vec::from_iter(named.map(|pvc| json!({ "pvc": { "name": pvc.name_any() } })));
        if sources.len() < pvcs.len() {
            sources.push(json!({ "pvcSelector": { "labelSelector": { "matchLabels": group.labels } } }));
        }
        // `kubectl apply` compares the list as a whole, so it would see the server's default as a change every time.
        for source in &mut sources {
            source["readOnly"] = json!(true);
        }
        sources
    }

    /// The reference to the repository, and its spec. The spec is null if the user may not read it.
    fn repository(&self, argument: Option<&str>) -> Result<(Value, Value)> {
        let namespace = &self.namespace;
        let of_kind = |kind: &str| {
            let all = self.inventory.objects.iter().filter(|(own, _)| own.name == kind);
            let unused = self
                .inventory
                .unused_repositories
                .iter()
                .filter(|_| kind == "ClusterRepository");
            Vec::from_iter(all.map(|(_, object)| object).chain(unused))
        };
        let (kind, name) = match argument {
            Some(text) => {
                let (kind, name) = text.split_once('/').unwrap_or(("repository", text));
                let kind = Kind::named(kind)?.name.as_str();
                ensure!(
                    kind.ends_with("Repository"),
                    "--repository must be NAME or clusterrepository/NAME"
                );
                (kind, name.to_owned())
            }
            None => {
                let kind = if of_kind("Repository").is_empty() {
                    "ClusterRepository"
                } else {
                    "Repository"
                };
                let all = Vec::from_iter(of_kind(kind).iter().map(|object| object.name_any()));
                match all.as_slice() {
                    [only] => (kind, only.clone()),
                    [] => bail!(
                        "namespace {namespace} has no repository. Add --repository NAME for one that you will apply later \
                         (init names it backups), or --repository clusterrepository/NAME, or create one:\n    kubectl holdfast init s3://BUCKET/PREFIX -n {namespace}"
                    ),
                    _ => bail!(
                        "there are several repositories: add --repository {}/NAME with one of {}",
                        kind.to_lowercase(),
                        all.join(", ")
                    ),
                }
            }
        };
        let found = of_kind(kind).into_iter().find(|object| object.name_any() == name);
        let spec = found.map_or(Value::Null, |object| object.data["spec"].clone());
        Ok((json!({ "kind": kind, "name": name }), spec))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    /// Namespace `shop` with a repository on the PVC `vault`. The PVCs `db-*` have the label `app=db`.
    fn state() -> NamespaceState {
        let mut state = NamespaceState {
            namespace: "shop".to_owned(),
            classes: Some(Vec::new()),
            ..NamespaceState::default()
        };
        let backend = json!({ "backend": { "filesystem": { "volume": { "pvc": { "name": "vault" } } } } });
        state
            .inventory
            .insert("Repository", "backups", 1, backend, json!({}));
        for name in ["db-0", "db-1", "photos", "vault"] {
            let labels = json!({ "app": name.split('-').next() });
            let metadata = json!({ "name": name, "namespace": "shop", "labels": labels });
            let pvc = json!({ "metadata": metadata, "spec": { "volumeName": name } });
            state.inventory.pvcs.push(serde_json::from_value(pvc).unwrap());
        }
        state
    }

    fn plan(state: &NamespaceState, line: &str, group: Group) -> Result<(Vec<PolicyPlan>, Vec<String>)> {
        state.plan(&Line::parse_from(line.split(' ')).args, vec![group])
    }

    #[test]
    fn pvc_without_csi_gets_a_policy_that_can_run() {
        let (plans, _) = plan(
            &state(),
            "protect photos --schedule @daily",
            Group::of_pvc("photos"),
        )
        .unwrap();
        assert_eq!(
            plans[0].policy["spec"],
            json!({
                "repository": { "kind": "Repository", "name": "backups" },
                "sources": [{ "pvc": { "name": "photos" }, "readOnly": true }],
                "copyMethod": "Direct",
                "retention": { "keepLatest": 3, "keepDaily": 14, "keepWeekly": 8, "keepMonthly": 6 },
            })
        );
        assert_eq!(plans[0].schedule["spec"]["schedule"], json!({ "cron": "@daily" }));
    }

    #[test]
    fn stateful_set_is_selected_by_label_unless_a_replica_has_a_policy() {
        let set = || Group {
            name: "db".to_owned(),
            pvcs: vec!["db-0".to_owned(), "db-1".to_owned()],
            labels: Some([("app".to_owned(), "db".to_owned())].into()),
        };
        let mut state = state();
        let (plans, _) = plan(&state, "protect sts/db", set()).unwrap();
        let selector = json!([{ "pvcSelector": { "labelSelector": { "matchLabels": { "app": "db" } } }, "readOnly": true }]);
        assert_eq!(plans[0].policy["spec"]["sources"], selector);

        let spec = json!({ "repository": { "name": "backups" }, "sources": [{ "pvc": { "name": "db-0" } }] });
        state
            .inventory
            .insert("SnapshotPolicy", "old", 1, spec, json!({}));
        let (plans, notes) = plan(&state, "protect sts/db", set()).unwrap();
        assert_eq!(
            plans[0].policy["spec"]["sources"],
            json!([{ "pvc": { "name": "db-1" }, "readOnly": true }])
        );
        assert!(
            notes[0].starts_with("Policy old already backs up PVC db-0"),
            "{notes:?}"
        );
    }

    #[test]
    fn flags_that_the_existing_policy_does_not_meet_are_an_error() {
        let mut state = state();
        let (plans, _) = plan(
            &state,
            "protect photos --schedule @daily",
            Group::of_pvc("photos"),
        )
        .unwrap();
        for (kind, object) in [
            ("SnapshotPolicy", &plans[0].policy),
            ("SnapshotSchedule", &plans[0].schedule),
        ] {
            state
                .inventory
                .insert(kind, "photos", 1, object["spec"].clone(), json!({}));
        }
        let again = |flags: &str| {
            plan(
                &state,
                &format!("protect photos {flags}"),
                Group::of_pvc("photos"),
            )
        };
        let same = "--repository backups --schedule @daily --keep daily=14 --copy-method direct";
        assert!(again(same).unwrap().0.is_empty());
        for (flags, text) in [
            ("--repository other", r#""name":"other""#),
            ("--repository clusterrepository/backups", "To back up there too"),
            ("--keep daily=30", r#"{"retention":{"keepDaily":30}}"#),
            ("--copy-method snapshot", r#"{"copyMethod":"Snapshot"}"#),
            ("--schedule @hourly", "on another schedule"),
        ] {
            let error = again(flags).err().expect(flags).to_string();
            assert!(error.contains(text), "{flags}: {error}");
        }
    }

    #[test]
    fn mistakes_are_reported_before_anything_is_created() {
        let mut state = state();
        for (line, pvc, text) in [
            ("protect fotos", "fotos", "there is no PVC fotos"),
            (
                "protect photos --privileged",
                "photos",
                "kubectl annotate namespace shop",
            ),
            ("protect photos --schedule nightly", "photos", "--schedule"),
            ("protect photos --keep daily=0", "photos", "keeps nothing"),
        ] {
            let error = plan(&state, line, Group::of_pvc(pvc)).err().unwrap().to_string();
            assert!(error.contains(text), "{line}: {error}");
        }
        assert!(
            plan(&state, "protect vault", Group::of_pvc("vault"))
                .unwrap()
                .0
                .is_empty()
        );
        state.inventory.insert_discovered("photos", 2);
        let (plans, _) = plan(&state, "protect photos", Group::of_pvc("photos")).unwrap();
        assert_eq!(state.earlier_backups(&plans), 1);
    }
}
