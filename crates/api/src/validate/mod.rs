//! Validates specs in the operator, because a stored object may never have passed the current CRDs (for example
//! after an upgrade or an etcd restore).
//!
//! Each function evaluates the CRD's own rules and returns no violations for a valid spec. Add new rules to
//! [`crate::crd::rules`]; this module adds only the checks that the CRDs do not express.

mod schema;

pub(crate) use self::schema::SpecSchema;
use crate::backend::{Backend, Storage};
use crate::crd::{self, rules};
use crate::mover::MoverDefaults;
use crate::repository::IdentityDefaults;
use crate::shared::duration;
use crate::{
    ClusterRepositorySpec, MaintenanceSpec, RepositoryReplicationSpec, RepositorySpec, RestoreSpec,
    SnapshotPolicySpec, SnapshotScheduleSpec, SnapshotSpec,
};
use holdfast_core::identity;
use std::sync::LazyLock;

/// A validation error. The message starts with the path of the offending field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Validates a Repository.
#[must_use]
pub fn repository(spec: &RepositorySpec) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::repository()));
    let mut violations = Violations(SCHEMA.check(spec));
    violations.check_repository(spec);

    // A ClusterRepository always uses `cluster`, to map hostnames to namespaces.
    if spec.identity_defaults.as_ref().is_some_and(cluster_is_unused) {
        violations.add(
            "spec.identityDefaults.cluster has no effect, because hostnameExpr is set and neither expression \
             uses cluster: remove the field, or use cluster in an expression",
        );
    }
    violations.0
}

/// Validates a ClusterRepository.
#[must_use]
pub fn cluster_repository(spec: &ClusterRepositorySpec) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::cluster_repository()));
    let mut violations = Violations(SCHEMA.check(spec));
    violations.check_repository(&spec.repository);
    violations.0
}

/// Validates a SnapshotPolicy.
#[must_use]
pub fn policy(spec: &SnapshotPolicySpec) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::policy()));
    let mut violations = Violations(SCHEMA.check(spec));

    let SnapshotPolicySpec {
        failure_policy: _, // Checked by the schema.
        sources,
        identity,
        mover,
        // Read by the policy controller.
        repository: _,
        repositories: _,
        suspend: _,
        retention: _,
        deletion: _,
        adoption: _,
        // Read by the snapshot controller and its Jobs.
        default_deletion_policy: _,
        copy_method: _,
        volume_snapshot_class_name: _,
        staging: _,
        compression: _,
        files: _,
        error_handling: _,
        upload: _,
        hooks: _,
        credential_projection: _,
        verification: _, // Read by the verification controller.
        // The CEL rules reject every value that would have an effect.
        group_by: _,
        preflight: _,
        extra_args: _,
        kopia_args: _,
    } = spec;

    violations.check_mover("spec.mover", mover.as_ref().map(|mover| &mover.own));

    // Comparing every pair of paths would exceed the API server's CEL cost limit.
    let mut paths = std::collections::BTreeSet::new();
    if !sources
        .iter()
        .filter_map(|source| source.path())
        .all(|path| paths.insert(path))
    {
        violations.add("spec.sources has two entries with the same path: change a sourcePathOverride");
    }

    // The CEL patterns cover neither the length in bytes nor Unicode whitespace and control characters.
    if let Some(names) = identity {
        for (name, message) in [
            (&names.username, rules::USERNAME),
            (&names.hostname, rules::HOSTNAME),
        ] {
            if name
                .as_deref()
                .is_some_and(|name| identity::check_name(name).is_err())
            {
                violations.add(message);
            }
        }
    }

    violations.0
}

/// Checks that the selectors of a SnapshotPolicy stay within its `namespace`, which CEL rules cannot read.
#[must_use]
pub fn selected_namespaces(spec: &SnapshotPolicySpec, namespace: &str) -> Option<Violation> {
    let sources = spec.sources.iter();
    let selectors = sources.filter_map(|source| source.pvc_selector.as_ref()?.namespace_selector.as_ref());
    let mut names = selectors.flat_map(|selector| &selector.match_names);
    names
        .any(|name| name != namespace)
        .then(|| Violation(rules::OTHER_NAMESPACES.to_owned()))
}

/// Validates a SnapshotSchedule in `namespace`, if known. `holdfast_core` parses the cron fields and time zone.
#[must_use]
pub fn schedule(spec: &SnapshotScheduleSpec, namespace: Option<&str>) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::schedule()));
    let mut violations = Violations(SCHEMA.check(spec));
    if let Some(policy) = &spec.policy_ref {
        violations.check_namespace("spec.policyRef", policy.namespace.as_deref(), namespace);
    }
    violations.0
}

/// Validates a Snapshot in `namespace`, if known.
#[must_use]
pub fn snapshot(spec: &SnapshotSpec, namespace: Option<&str>) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::snapshot()));
    let mut violations = Violations(SCHEMA.check(spec));

    let SnapshotSpec {
        policy_ref,
        // Read by the snapshot controller.
        repository: _,
        pvc: _,
        tags: _,
        description: _,
        failure_policy: _,
        pin: _,
        // Read by the deletion controller.
        deletion_policy: _,
        on_schedule_delete: _,
        // Unsupported.
        mover: _,
        source: _,
    } = spec;

    if let Some(policy) = policy_ref {
        violations.check_namespace("spec.policyRef", policy.namespace.as_deref(), namespace);
    }
    violations.0
}

/// Validates a Restore in `namespace`, if known.
#[must_use]
pub fn restore(spec: &RestoreSpec, namespace: Option<&str>) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::restore()));
    let mut violations = Violations(SCHEMA.check(spec));

    violations.check_mover("spec.mover", spec.mover.as_ref().map(|mover| &mover.own));
    if let Some(pvc) = &spec.target.pvc_ref {
        violations.check_namespace("spec.target.pvcRef", pvc.namespace.as_deref(), namespace);
    }

    let timeout = spec
        .policy
        .as_ref()
        .and_then(|policy| policy.wait_timeout.as_deref());
    violations.check_duration("spec.policy.waitTimeout", timeout);
    violations.0
}

/// Validates a Maintenance.
#[must_use]
pub fn maintenance(spec: &MaintenanceSpec) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::maintenance()));
    let mut violations = Violations(SCHEMA.check(spec));
    violations.check_unprivileged("spec.mover", spec.mover.as_ref().map(|mover| &mover.own));
    violations.check_mover("spec.mover", spec.mover.as_ref().map(|mover| &mover.own));
    violations.0
}

/// Validates a RepositoryReplication in `namespace`, if known.
#[must_use]
pub fn replication(spec: &RepositoryReplicationSpec, namespace: Option<&str>) -> Vec<Violation> {
    static SCHEMA: LazyLock<SpecSchema> = LazyLock::new(|| SpecSchema::compile(&crd::replication()));
    let mut violations = Violations(SCHEMA.check(spec));

    violations.check_unprivileged("spec.mover", spec.mover.as_ref().map(|mover| &mover.own));
    violations.check_mover("spec.mover", spec.mover.as_ref().map(|mover| &mover.own));
    violations.check_backend("spec.destination", &spec.destination);
    violations.check_namespace("spec.sourceRef", spec.source_ref.namespace.as_deref(), namespace);

    let storage = spec.destination.storage();
    if let Some(secret) = storage.secret() {
        let path = format!("spec.destination.{}.auth.secretRef", storage.name());
        violations.check_namespace(&path, secret.reference.namespace.as_deref(), namespace);
    }
    violations.0
}

struct Violations(Vec<Violation>);

impl Violations {
    /// Adds a violation unless a CEL rule has already reported it.
    fn add(&mut self, message: impl Into<String>) {
        let violation = Violation(message.into());
        if !self.0.contains(&violation) {
            self.0.push(violation);
        }
    }

    fn check_repository(&mut self, spec: &RepositorySpec) {
        let RepositorySpec {
            backend,
            mover_defaults,
            maintenance,
            server,
            catalog,
            health,
            parameters,
            identity_defaults,
            // Read by the repository controller and the Jobs.
            engine: _,
            encryption: _,
            create: _,
            mode: _,
            suspend: _,
            bootstrap: _,
            concurrency: _,
            // Read by the deletion controller.
            on_namespace_delete: _,
            deletion_protection: _,
            schedule_defaults: _, // Read by the schedule controller.
            seed: _,              // Unsupported.
        } = spec;

        let maintenance = maintenance.as_ref().and_then(|m| m.mover.as_ref());
        for (path, settings) in [
            ("spec.moverDefaults", mover_defaults.as_ref()),
            ("spec.maintenance.mover", maintenance.map(|mover| &mover.own)),
        ] {
            self.check_mover(path, settings);
            self.check_unprivileged(path, settings);
        }
        self.check_backend("spec.backend", backend);
        let server = server.as_ref().map(|server| server.pod_settings());
        self.check_unprivileged("spec.server", server.as_ref());

        let refresh = catalog.as_ref().and_then(|c| c.refresh_interval.as_deref());
        self.check_duration("spec.catalog.refreshInterval", refresh);
        let probe = health.as_ref().and_then(|h| h.probe.as_ref());
        self.check_duration(
            "spec.health.probe.interval",
            probe.and_then(|p| p.interval.as_deref()),
        );
        let epoch = parameters.as_ref().and_then(|p| p.epoch.as_ref());
        let min_duration = epoch.and_then(|epoch| epoch.min_duration.as_deref());
        self.check_duration("spec.parameters.epoch.minDuration", min_duration);

        if let Some(defaults) = identity_defaults {
            self.check_identity_defaults(defaults);
        }
    }

    fn check_identity_defaults(&mut self, defaults: &IdentityDefaults) {
        for (field, expression) in [
            ("hostnameExpr", &defaults.hostname_expr),
            ("usernameExpr", &defaults.username_expr),
        ] {
            if let Some(Err(error)) = expression.as_deref().map(identity::expression::check) {
                self.add(format!("spec.identityDefaults.{field} {error}"));
            }
        }

        if defaults
            .cluster
            .as_deref()
            .is_some_and(|name| !identity::is_cluster(name))
        {
            self.add(rules::CLUSTER);
        }
    }

    fn check_backend(&mut self, path: &str, backend: &Backend) {
        if let Storage::Filesystem(filesystem) = backend.storage()
            && (!filesystem.path.starts_with('/') || filesystem.path.split('/').any(|part| part == ".."))
        {
            self.add(format!(
                "{path}.filesystem.path must be absolute and without '..'"
            ));
        }
    }

    /// In process, a CEL rule without an upper bound accepts a duration that overflows.
    fn check_duration(&mut self, path: &str, text: Option<&str>) {
        let reported = self.0.iter().any(|violation| violation.0.starts_with(path));
        if !reported && text.is_some_and(|text| duration(text).is_none()) {
            self.add(format!("{path} is too large: use a shorter duration"));
        }
    }

    /// Shares its definition of elevation with the check for a namespace's consent.
    fn check_unprivileged(&mut self, path: &str, settings: Option<&MoverDefaults>) {
        if let Some(field) = settings.and_then(MoverDefaults::elevated_field) {
            self.add(format!("{path}.{field} elevates privileges, which only spec.mover of a SnapshotPolicy or Restore may do"));
        }
    }

    /// The CRDs omit the large schema of a pod's affinity, and their rules cannot read a cache size.
    fn check_mover(&mut self, path: &str, settings: Option<&MoverDefaults>) {
        if let Some(error) = settings.and_then(|settings| settings.affinity.as_ref()?.validation_error()) {
            self.add(format!("{path}.affinity is not a valid pod affinity: {error}"));
        }

        let Some(cache) = settings.and_then(|settings| settings.cache.as_ref()) else {
            return;
        };
        for (field, size, mebibytes) in [
            (
                "contentCacheSize",
                &cache.content_cache_size,
                cache.content_cache_size_mb,
            ),
            (
                "metadataCacheSize",
                &cache.metadata_cache_size,
                cache.metadata_cache_size_mb,
            ),
        ] {
            if size
                .as_ref()
                .is_some_and(|size| !size.is_valid() || mebibytes.is_some())
            {
                self.add(format!(
                    "{path}.cache.{field} must be a size from 1Mi to 1Ti, such as 512Mi, {{size: 2Gi}} or {{percent: 20}}: \
                     correct it, or set only {field}Mb"
                ));
            }
        }
    }

    /// CEL rules in a CRD cannot read `metadata.namespace`.
    fn check_namespace(&mut self, path: &str, referenced: Option<&str>, object_namespace: Option<&str>) {
        if let Some(referenced) = referenced
            && let Some(object_namespace) = object_namespace
            && referenced != object_namespace
        {
            self.add(format!(
                "{path}.namespace is {referenced}, but this object is in {object_namespace}: cross-namespace references \
                 are not supported by this release; put both objects in the same namespace"
            ));
        }
    }
}

fn cluster_is_unused(defaults: &IdentityDefaults) -> bool {
    let mut expressions = defaults.hostname_expr.iter().chain(&defaults.username_expr);
    defaults.cluster.is_some()
        && defaults.hostname_expr.is_some()
        && !expressions.any(|text| identity::expression::references_variable(text, "cluster"))
}
