//! CEL validation rules of each CRD. The API server enforces them on every write, and [`crate::validate`]
//! evaluates them again in the operator.

use super::{Rule, rule};

/// Message for an invalid cluster name.
pub const CLUSTER: &str = "spec.identityDefaults.cluster must be a DNS label of at most 32 characters: a-z, 0-9 and '-', \
 not starting or ending with '-'";
/// Message for credential projection from a namespaced Repository.
pub const PROJECTION: &str = "spec.credentialProjection.enabled requires a ClusterRepository, because a Repository's Secret is \
 already in this namespace: remove the field";
/// Message for an invalid username.
pub const USERNAME: &str = "spec.identity.username must have 1 to 253 bytes, must not contain '@', ':', '/' or control \
 characters, and must not start with '-' or start or end with whitespace";
/// Message for an invalid hostname.
pub const HOSTNAME: &str = "spec.identity.hostname must have 1 to 253 bytes, must not contain '@', ':', '/' or control \
 characters, and must not start with '-' or start or end with whitespace";
/// Message for a `pvcSelector` that reaches beyond its policy's namespace.
pub const OTHER_NAMESPACES: &str = "spec.sources[].pvcSelector.namespaceSelector may name only the policy's own namespace: \
 create a SnapshotPolicy in each namespace";

/// A positive quantity. The suffix `m` is a mistake for `M`, except where Kubernetes prints 1.2Gi as 1288490188800m.
const CAPACITY: &str = "!has(self.capacity) || self.capacity.matches('^[+]?((0*[1-9][0-9]*([.][0-9]*)?|0*[.]0*[1-9][0-9]*)([KMGTPE]i|[kMGTPE]|[eE][+]?1?[0-9])?|[1-9][0-9]{9,}m)$')";
const JITTER: &str = r"!has(self.jitter) || (self.jitter.matches('^([0-9]+(s|m|h))+$') && duration(self.jitter) <= duration('24h'))";
const HOOK_TIMEOUT: &str = "!has(self.timeout) || duration(self.timeout) <= duration('6h')";
const VALUES_MATCH_OPERATOR: &str =
    "(self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)";

/// Message for root in a repository's `moverDefaults`.
pub const ROOT_IN_MOVER_DEFAULTS: &str = "spec.moverDefaults.securityContext: runAsUser and runAsGroup must be greater than 0; to back up \
 or restore as root, set spec.mover.privilegedMode on the SnapshotPolicy or Restore";
/// Message for root without `privilegedMode`.
pub const ROOT_WITHOUT_PRIVILEGED_MODE: &str =
    "spec.mover: runAsUser must not be negative, and 0 requires privilegedMode: true or unset";
/// UID 0 requires `privilegedMode`, which defaults to `runAsUser == 0`.
const ROOT_ONLY_IF_PRIVILEGED: &str = "[has(self.securityContext) && has(self.securityContext.runAsUser) ? self.securityContext.runAsUser : 1, has(self.podSecurityContext) && has(self.podSecurityContext.runAsUser) ? self.podSecurityContext.runAsUser : 1].all(id, id > 0 || (id == 0 && (!has(self.privilegedMode) || self.privilegedMode)))";
const ROOT_GROUP_MESSAGE: &str =
    "spec.mover.podSecurityContext: fsGroup and supplementalGroups must be greater than 0";

const ONE_INHERITANCE_SOURCE: &str = "(has(self.pvcConsumer) ? 1 : 0) + (has(self.workloadSelector) ? 1 : 0) + (has(self.snapshot) ? 1 : 0) == 1";
const NOT_ROOT: &str =
    "(!has(self.runAsUser) || self.runAsUser > 0) && (!has(self.runAsGroup) || self.runAsGroup > 0)";
const NO_ROOT_GROUP: &str = "(!has(self.fsGroup) || self.fsGroup > 0) && (!has(self.supplementalGroups) || self.supplementalGroups.all(g, g > 0))";

const ONE_BACKEND: &str = "(has(self.filesystem) ? 1 : 0) + (has(self.s3) ? 1 : 0) + (has(self.azure) ? 1 : 0) + (has(self.gcs) ? 1 : 0) + (has(self.sftp) ? 1 : 0) + (has(self.webDav) ? 1 : 0) == 1";
const ENGINE_HAS_BACKEND: &str = "self.engine == 'Kopia' || !(has(self.backend.azure) || has(self.backend.gcs) || has(self.backend.sftp) || has(self.backend.webDav))";
const HAS_CREDENTIALS: &str = "has(self.secretRef) || has(self.workloadIdentity)";
const ONE_CREDENTIAL: &str = "has(self.secretRef) != has(self.workloadIdentity)";
const ENDPOINT: &str = "!has(self.endpoint) || (self.endpoint.matches('^(https?://)?([^/@:]+|\\\\[[^/@]+\\\\])(:[0-9]+)?/?$') && (!has(self.tls) || !self.endpoint.contains('://') || self.endpoint.startsWith('http://') == (has(self.tls.disableTls) && self.tls.disableTls)))";
const CLEAN_PREFIX: &str = "!has(self.prefix) || !(self.prefix.startsWith('/') || self.prefix.contains('//') || self.prefix.split('/').exists(part, part == '.' || part == '..'))";
const ONE_TLS_OPTION: &str = "(has(self.disableTls) && self.disableTls ? 1 : 0) + (has(self.insecureSkipVerify) && self.insecureSkipVerify ? 1 : 0) + (has(self.caBundleRef) ? 1 : 0) <= 1";
const PLAIN_URL: &str = "self.url.matches('^https?://[^/@?# ]+(/[^?#]*)?$')";
const COLOCATION: &str = "!has(self.mode) || self.mode != 'Required'";
const NO_NAMESPACE_IF_CLUSTER_SCOPED: &str = "self.kind != 'ClusterRepository' || !has(self.__namespace__)";
const LOCK_PERIOD: &str = "self.period.matches('^([0-9]+(h|m|s))+$') && duration(self.period) >= duration('24h') && duration(self.period) <= duration('87600h')";
const ONE_VOLUME: &str = "has(self.pvc) != has(self.nfs)";

macro_rules! reserved_key_message {
    () => {
        "has a key that is reserved for the operator or the Job controller, or that weakens pod \
         security: remove the key"
    };
}

/// Rejects pod label or annotation keys that are reserved or that weaken pod security.
macro_rules! no_reserved_keys {
    ($field:literal) => {
        concat!(
            "!has(self.", $field, ") || self.", $field, ".all(k, !k.startsWith('kopiur.home-operations.com/') && !k.startsWith('batch.kubernetes.io/')",
            " && !k.startsWith('container.apparmor.security.') && !k.startsWith('container.seccomp.security.') && !k.startsWith('seccomp.security.')",
            " && k != 'app.kubernetes.io/managed-by' && k != 'job-name' && k != 'controller-uid')"
        )
    };
}

/// Lists rules by the path of their object, as `expression => message`. `mover:` adds the common rules for the mover
/// settings at the given paths.
macro_rules! rules {
    ($(mover: $($at:literal),+;)? $($path:literal { $($rule:expr => $message:expr,)+ })+) => {
        &[
            $($(rule($path, $rule, $message),)+)+ $($(
            rule($at, no_reserved_keys!("podLabels"), concat!($at, ".podLabels ", reserved_key_message!())),
            rule($at, no_reserved_keys!("podAnnotations"), concat!($at, ".podAnnotations ", reserved_key_message!())),
            rule(concat!($at, ".cache"), CAPACITY, concat!($at, ".cache.capacity must be a size such as 5Gi")),
        )+)?
        ]
    };
}

/// Rules for both Repository and ClusterRepository.
pub const REPOSITORY: &[Rule] = rules! {
    mover: "spec.moverDefaults", "spec.maintenance.mover";
    "spec.catalog" {
        r"!has(self.refreshInterval) || (self.refreshInterval.matches('^([0-9]+(h|m|s))+$') && duration(self.refreshInterval) >= duration('30s'))"
            => "spec.catalog.refreshInterval must be a duration of at least 30s, such as 45m or 6h",
        // Kopiur stores the default interval in every object.
        "!has(self.refreshInterval) || self.refreshInterval == '1h' || (has(self.periodicRefresh) && self.periodicRefresh)"
            => "spec.catalog.refreshInterval has no effect without periodicRefresh: true: set it, or remove the interval",
    }
    "spec.deletionProtection" {
        r"!has(self.recoveryWindow) || self.recoveryWindow == 0 || self.recoveryWindow.matches('^(0|([0-9]{1,5}(h|m|s)){1,3})$')"
            => "spec.deletionProtection.recoveryWindow must be 0 or a duration in h, m and s, such as 168h for 7 days",
    }
    "spec.moverDefaults.sourceColocation" {
        COLOCATION => "spec.moverDefaults.sourceColocation.mode: Required is not supported by this release: use Auto",
    }
    "spec.moverDefaults.securityContext" {
        NOT_ROOT => ROOT_IN_MOVER_DEFAULTS,
    }
    "spec" {
        "self.engine == 'Kopia' || !has(self.moverDefaults) || !has(self.moverDefaults.throttle)"
            => "spec.moverDefaults.throttle requires engine Kopia: remove the field",
        "self.engine == 'Kopia' || !has(self.moverDefaults) || !has(self.moverDefaults.cache)"
            => "spec.moverDefaults.cache requires engine Kopia, because the Restic engine uses no cache: remove the field",
        "self.engine == 'Kopia' || !has(self.maintenance) || !has(self.maintenance.takeoverPolicy)"
            => "spec.maintenance.takeoverPolicy requires engine Kopia, because Restic repositories record no \
                maintenance owner: remove the field",
        ENGINE_HAS_BACKEND => "spec.backend must be filesystem or s3 with engine Restic: use one of them, or engine Kopia",
        "self.engine == 'Kopia' || !has(self.server)" => "spec.server requires engine Kopia: remove the field",
        "self.engine == 'Kopia' || !has(self.health) || !has(self.health.indexBlobWarnThreshold)"
            => "spec.health.indexBlobWarnThreshold requires engine Kopia: remove the field",
        "self.engine == 'Kopia' || !has(self.create) || (!has(self.create.encryption) && !has(self.create.splitter) && !has(self.create.hash) && !has(self.create.ecc))"
            => "spec.create: encryption, splitter, hash and ecc require engine Kopia: remove these fields",
        "self.engine == 'Kopia' || !has(self.parameters)" => "spec.parameters requires engine Kopia: remove the field",
        "self.mode != 'ReadOnly' || (!has(self.parameters) && (!has(self.server) || (has(self.server.readOnly) && self.server.readOnly)))"
            => "spec.mode: ReadOnly forbids writes: remove spec.parameters, and set readOnly: true in spec.server \
                if present",
        "!has(self.backend.s3) || !has(self.backend.s3.pointInTime) || (self.engine == 'Kopia' && !has(self.parameters) && (!has(self.create) || !self.create.enabled))"
            => "spec.backend.s3.pointInTime requires engine Kopia and is read-only: remove spec.parameters and \
                spec.create",
        "!has(self.parameters) || !has(self.parameters.blobRetention) || has(self.backend.s3)"
            => "spec.parameters.blobRetention requires spec.backend.s3: remove the field",
    }
    "spec.moverDefaults.podSecurityContext" {
        NO_ROOT_GROUP => "spec.moverDefaults.podSecurityContext: fsGroup and supplementalGroups must be greater than 0",
    }
    "spec.scheduleDefaults" {
        JITTER => "spec.scheduleDefaults.jitter must be a duration of at most 24h, such as 90s or 1h30m",
    }
    "spec.maintenance.schedule.quick" {
        JITTER => "spec.maintenance.schedule.quick.jitter must be a duration of at most 24h, such as 90s or 1h30m",
    }
    "spec.maintenance.schedule.full" {
        JITTER => "spec.maintenance.schedule.full.jitter must be a duration of at most 24h, such as 90s or 1h30m",
    }
    "spec.identityDefaults" {
        "!has(self.cluster) || self.cluster.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')" => CLUSTER,
    }
    "spec.server.auth" {
        "(has(self.generate) ? 1 : 0) + (has(self.secretRef) ? 1 : 0) + (has(self.insecure) ? 1 : 0) <= 1"
            => "spec.server.auth accepts at most one of generate, secretRef and insecure",
    }
    "spec.server.auth.insecure" {
        "self.acknowledgeInsecure"
            => "spec.server.auth.insecure exposes all backups without a login: set acknowledgeInsecure: true",
    }
    "spec.health.probe" {
        r"!has(self.interval) || (self.interval.matches('^([0-9]+(h|m|s))+$') && duration(self.interval) >= duration('30s'))"
            => "spec.health.probe.interval must be a duration of at least 30s, such as 90s or 2h",
    }
    "spec.create" {
        "!has(self.encryption) || self.encryption in ['AES256-GCM-HMAC-SHA256', 'CHACHA20-POLY1305-HMAC-SHA256']"
            => "spec.create.encryption must be AES256-GCM-HMAC-SHA256 or CHACHA20-POLY1305-HMAC-SHA256",
        "!has(self.splitter) || self.splitter in ['DYNAMIC', 'DYNAMIC-128K-BUZHASH', 'DYNAMIC-128K-RABINKARP', 'DYNAMIC-1M-BUZHASH', 'DYNAMIC-1M-RABINKARP', 'DYNAMIC-256K-BUZHASH', 'DYNAMIC-256K-RABINKARP', 'DYNAMIC-2M-BUZHASH', 'DYNAMIC-2M-RABINKARP', 'DYNAMIC-4M-BUZHASH', 'DYNAMIC-4M-RABINKARP', 'DYNAMIC-512K-BUZHASH', 'DYNAMIC-512K-RABINKARP', 'DYNAMIC-8M-BUZHASH', 'DYNAMIC-8M-RABINKARP', 'FIXED', 'FIXED-128K', 'FIXED-1M', 'FIXED-256K', 'FIXED-2M', 'FIXED-4M', 'FIXED-512K', 'FIXED-8M']"
            => "spec.create.splitter must be a kopia splitter, such as DYNAMIC-4M-BUZHASH or FIXED-4M",
        "!has(self.hash) || self.hash in ['BLAKE2B-256', 'BLAKE2B-256-128', 'BLAKE2S-128', 'BLAKE2S-256', 'BLAKE3-256', 'BLAKE3-256-128', 'HMAC-SHA224', 'HMAC-SHA256', 'HMAC-SHA256-128', 'HMAC-SHA3-224', 'HMAC-SHA3-256']"
            => "spec.create.hash must be a kopia hash algorithm, such as BLAKE2B-256-128, BLAKE3-256 or HMAC-SHA256",
        "!has(self.encryption) || !has(oldSelf.encryption) || self.encryption == oldSelf.encryption"
            => "spec.create.encryption is immutable: create a new repository",
        "!has(self.splitter) || !has(oldSelf.splitter) || self.splitter == oldSelf.splitter"
            => "spec.create.splitter is immutable: create a new repository",
        "!has(self.hash) || !has(oldSelf.hash) || self.hash == oldSelf.hash"
            => "spec.create.hash is immutable: create a new repository",
        "!has(self.ecc) || !has(oldSelf.ecc) || self.ecc == oldSelf.ecc"
            => "spec.create.ecc is immutable: create a new repository",
    }
    "spec.create.ecc" {
        "self.algorithm == 'REED-SOLOMON-CRC32'" => "spec.create.ecc.algorithm must be REED-SOLOMON-CRC32",
    }
    "spec.parameters.epoch" {
        r"!has(self.minDuration) || (self.minDuration.matches('^([0-9]+(h|m|s))+$') && duration(self.minDuration) >= duration('1h'))"
            => "spec.parameters.epoch.minDuration must be a duration of at least 1h, such as 90m or 6h",
    }
    "spec.backend" {
        ONE_BACKEND => "spec.backend needs exactly one of filesystem, s3, azure, gcs, sftp and webDav",
    }
    "spec.backend.s3.auth" {
        ONE_CREDENTIAL => "spec.backend.s3.auth needs exactly one of secretRef and workloadIdentity",
    }
    "spec.backend.s3" {
        ENDPOINT => "spec.backend.s3.endpoint must be [http:// or https://]host[:port] without a path and with an IPv6 host in brackets, and its scheme must agree with tls",
        CLEAN_PREFIX => "spec.backend.s3.prefix must not start with '/' or contain an empty, '.' or '..' segment",
    }
    "spec.parameters.blobRetention" {
        "(has(self.governance) ? 1 : 0) + (has(self.compliance) ? 1 : 0) + (has(self.disabled) && self.disabled ? 1 : 0) == 1"
            => "spec.parameters.blobRetention needs exactly one of governance, compliance and disabled: true",
    }
    "spec.parameters.blobRetention.governance" {
        LOCK_PERIOD
            => "spec.parameters.blobRetention.governance.period must be between 24h and 87600h, such as 720h",
    }
    "spec.parameters.blobRetention.compliance" {
        LOCK_PERIOD
            => "spec.parameters.blobRetention.compliance.period must be between 24h and 87600h, such as 720h",
    }
    "spec.backend.s3.tls" {
        ONE_TLS_OPTION => "spec.backend.s3.tls accepts at most one of disableTls, insecureSkipVerify and caBundleRef",
    }
    "spec.backend.azure.auth" {
        HAS_CREDENTIALS => "spec.backend.azure.auth.secretRef is required: name the Secret that holds the credentials",
    }
    "spec.backend.gcs.auth" {
        HAS_CREDENTIALS => "spec.backend.gcs.auth.secretRef is required: name the Secret that holds the credentials",
    }
    "spec.backend.webDav" {
        PLAIN_URL => "spec.backend.webDav.url must be an http or https URL without credentials, a query or a fragment",
    }
    "spec.backend.filesystem.volume" {
        ONE_VOLUME => "spec.backend.filesystem.volume needs exactly one key: set volume.pvc.name or volume.nfs",
    }
};

/// Additional rules for Repository.
pub const NAMESPACED_REPOSITORY: &[Rule] = rules! {
    "spec.server" {
        "!has(self.__namespace__)" => "spec.server.namespace is only for a ClusterRepository: remove the field",
    }
    "spec.catalog" {
        "!has(self.fallbackNamespace)"
            => "spec.catalog.fallbackNamespace is only for a ClusterRepository: remove the field",
    }
    "spec.encryption.passwordSecretRef" {
        "!has(self.__namespace__)"
            => "spec.encryption.passwordSecretRef.namespace is only for a ClusterRepository: remove the field and \
                put the Secret in the Repository's namespace",
    }
    "spec.backend.s3.auth.secretRef" {
        "!has(self.__namespace__)"
            => "spec.backend.s3.auth.secretRef.namespace is only for a ClusterRepository: remove the field and put \
                the Secret in the Repository's namespace",
    }
    "spec.backend.azure.auth.secretRef" {
        "!has(self.__namespace__)"
            => "spec.backend.azure.auth.secretRef.namespace is only for a ClusterRepository: remove the field",
    }
    "spec.backend.gcs.auth.secretRef" {
        "!has(self.__namespace__)"
            => "spec.backend.gcs.auth.secretRef.namespace is only for a ClusterRepository: remove the field",
    }
    "spec.backend.sftp.auth.secretRef" {
        "!has(self.__namespace__)"
            => "spec.backend.sftp.auth.secretRef.namespace is only for a ClusterRepository: remove the field",
    }
    "spec.backend.webDav.auth.secretRef" {
        "!has(self.__namespace__)"
            => "spec.backend.webDav.auth.secretRef.namespace is only for a ClusterRepository: remove the field",
    }
};

/// Additional rules for ClusterRepository.
pub const CLUSTER_REPOSITORY: &[Rule] = rules! {
    "spec.allowedNamespaces" {
        "(has(self.list) ? 1 : 0) + (has(self.selector) ? 1 : 0) + (has(self.all) ? 1 : 0) == 1"
            => "spec.allowedNamespaces needs exactly one of list, selector, all",
        "!has(self.all) || self.all"
            => "spec.allowedNamespaces.all: false is not allowed: use list: [] to allow no namespace",
    }
    "spec.allowedNamespaces.selector.matchExpressions[]" {
        VALUES_MATCH_OPERATOR
            => "spec.allowedNamespaces.selector.matchExpressions[].values must be set for In and NotIn, and empty \
                for other operators",
    }
};

/// Retention without counts prunes nothing. Counts that are all zero would prune everything.
const KEEPS_SOMETHING: &str = "(!has(self.keepLatest) && !has(self.keepHourly) && !has(self.keepDaily) && !has(self.keepWeekly) && !has(self.keepMonthly) && !has(self.keepAnnual)) || (has(self.keepLatest) && self.keepLatest > 0) || (has(self.keepHourly) && self.keepHourly > 0) || (has(self.keepDaily) && self.keepDaily > 0) || (has(self.keepWeekly) && self.keepWeekly > 0) || (has(self.keepMonthly) && self.keepMonthly > 0) || (has(self.keepAnnual) && self.keepAnnual > 0)";

/// Rules for SnapshotPolicy.
pub const POLICY: &[Rule] = rules! {
    mover: "spec.mover";
    "spec.mover.sourceColocation" {
        COLOCATION => "spec.mover.sourceColocation.mode: Required is not supported by this release: use Auto",
    }
    "spec" {
        "has(self.repository) != has(self.repositories)" => "spec needs exactly one of repository and repositories",
        "!has(self.repositories) || self.repositories.all(a, self.repositories.exists_one(b, a.kind == b.kind && a.name == b.name))"
            => "spec.repositories lists a repository twice: remove the duplicate",
        "!has(self.repositories) || size(self.repositories) * size(self.sources) <= 100"
            => "spec.sources and spec.repositories make more than 100 combinations: split the policy",
        "!has(self.repositories) || !has(self.hooks)"
            => "spec.hooks cannot be combined with spec.repositories: create one SnapshotPolicy per repository",
        "self.sources.all(a, !has(a.pvc) || self.sources.exists_one(b, has(b.pvc) && a.pvc.name == b.pvc.name))"
            => "spec.sources lists a PVC twice: remove the duplicate",
        "self.copyMethod != 'Direct' || !has(self.staging)"
            => "spec.staging does not apply to copyMethod: Direct: remove it",
        "!has(self.groupBy) || self.groupBy == 'None' || (self.groupBy == 'VolumeGroupSnapshot' && size(self.sources) == 1 && self.sources.all(a, !has(a.pvcSelector)))"
            => "spec.groupBy: group snapshots of several PVCs are not supported by this release: use None",
        "self.sources.all(a, !has(a.pvcSelector) || (has(a.sourcePathStrategy) && a.sourcePathStrategy == 'PvcNamespacedName')) || self.sources.all(a, !has(a.sourcePathStrategy) || a.sourcePathStrategy != 'PvcNamespacedName')"
            => "spec.sources[].sourcePathStrategy must be the same for every pvcSelector",
        "self.sources.all(a, !has(a.pvcSelector)) || self.sources.all(a, !has(a.sourcePathOverride) || (has(a.pvc) && !a.sourcePathOverride.startsWith('/pvc/')))"
            => "spec.sources[].sourcePathOverride could give two PVCs the same path: in a policy with a pvcSelector, \
                set it only for a named PVC, and outside /pvc/",
        "!has(self.credentialProjection) || !self.credentialProjection.enabled || (has(self.repository) && self.repository.kind == 'ClusterRepository') || (has(self.repositories) && self.repositories.exists(r, r.kind == 'ClusterRepository'))"
            => PROJECTION,
    }
    "spec.repositories[]" {
        NO_NAMESPACE_IF_CLUSTER_SCOPED
            => "spec.repositories[].namespace is not allowed with kind ClusterRepository: remove it",
    }
    "spec.hooks.beforeSnapshot[]" {
        "has(self.workloadExec) || has(self.runJob) || has(self.httpRequest)"
            => "spec.hooks.beforeSnapshot[].workloadExec is required",
    }
    "spec.hooks.beforeSnapshot[].workloadExec" {
        HOOK_TIMEOUT => "spec.hooks.beforeSnapshot[].workloadExec.timeout must be at most 6h",
    }
    "spec.hooks.afterSnapshot[]" {
        "has(self.workloadExec) || has(self.runJob) || has(self.httpRequest)"
            => "spec.hooks.afterSnapshot[].workloadExec is required",
    }
    "spec.hooks.afterSnapshot[].workloadExec" {
        HOOK_TIMEOUT => "spec.hooks.afterSnapshot[].workloadExec.timeout must be at most 6h",
    }
    "spec.repository" {
        NO_NAMESPACE_IF_CLUSTER_SCOPED
            => "spec.repository.namespace is not allowed with kind ClusterRepository: remove it",
    }
    "spec.retention" {
        KEEPS_SOMETHING
            => "spec.retention keeps nothing: set one of its counts to 1 or more, or remove retention to keep everything",
    }
    "spec.compression" {
        "!has(self.compressor) || self.compressor in ['none', 'deflate-best-compression', 'deflate-best-speed', 'deflate-default', 'gzip', 'gzip-best-compression', 'gzip-best-speed', 'pgzip', 'pgzip-best-compression', 'pgzip-best-speed', 's2-better', 's2-default', 's2-parallel-4', 's2-parallel-8', 'zstd', 'zstd-best-compression', 'zstd-better-compression', 'zstd-fastest']"
            => "spec.compression.compressor must be none or a kopia algorithm of the zstd, s2, gzip, pgzip or \
                deflate family, such as zstd-fastest",
        r"!has(self.neverCompress) || self.neverCompress.all(end, end.matches('^[*]?[.][^.*?/]+$'))"
            => "spec.compression.neverCompress must list file extensions, such as .jpg or *.jpg",
    }
    "spec.files" {
        "!has(self.ignoreRules) || self.ignoreRules.all(r, !r.startsWith('!') && !r.startsWith('#') && !r.endsWith('\\\\'))"
            => "spec.files.ignoreRules: a pattern must not start with '!' or '#', or end with '\\'; list only the \
                paths to exclude",
    }
    "spec.mover" {
        ROOT_ONLY_IF_PRIVILEGED => ROOT_WITHOUT_PRIVILEGED_MODE,
    }
    "spec.mover.inheritSecurityContextFrom" {
        ONE_INHERITANCE_SOURCE
            => "spec.mover.inheritSecurityContextFrom needs pvcConsumer or workloadSelector, but not both",
    }
    "spec.sources[]" {
        "!has(self.sourcePathOverride) || (self.sourcePathOverride.matches('^(/[^/[:cntrl:]]+)+$') && !self.sourcePathOverride.matches('/[.][.]?(/|$)'))"
            => "spec.sources[].sourcePathOverride must be an absolute path such as /data, without empty, '.' or \
                '..' segments",
        "!has(self.sourcePathStrategy) || self.sourcePathStrategy == 'PvcName' || (has(self.pvcSelector) && self.sourcePathStrategy == 'PvcNamespacedName')"
            => "spec.sources[].sourcePathStrategy must be PvcName, or PvcNamespacedName with a pvcSelector: for a \
                named PVC, use sourcePathOverride",
        "has(self.pvc) != has(self.pvcSelector)" => "spec.sources[] needs exactly one of pvc and pvcSelector",
    }
    "spec.sources[].pvcSelector.labelSelector.matchExpressions[]" {
        VALUES_MATCH_OPERATOR
            => "spec.sources[].pvcSelector.labelSelector.matchExpressions[].values must be set for In and NotIn, and \
                empty for other operators",
    }
    "spec.sources[].pvcSelector.namespaceSelector" {
        "!has(self.matchNames) || size(self.matchNames) <= 1" => OTHER_NAMESPACES,
    }
    "spec.identity" {
        r"!has(self.username) || self.username.matches('^[^-@:/[:cntrl:][:space:]]([^@:/[:cntrl:]]*[^@:/[:cntrl:][:space:]])?$')"
            => USERNAME,
        r"!has(self.hostname) || self.hostname.matches('^[^-@:/[:cntrl:][:space:]]([^@:/[:cntrl:]]*[^@:/[:cntrl:][:space:]])?$')"
            => HOSTNAME,
    }
    "spec.errorHandling" {
        "!has(self.failFast) || self.failFast"
            => "spec.errorHandling.failFast: false would save a partly read source as a complete backup: remove \
                the field",
    }
};

/// Rules for SnapshotSchedule.
pub const SCHEDULE: &[Rule] = rules! {
    "spec" {
        "has(self.policyRef) != has(self.policySelector)" => "spec needs exactly one of policyRef and policySelector",
    }
    "spec.policySelector.matchExpressions[]" {
        VALUES_MATCH_OPERATOR
            => "spec.policySelector.matchExpressions[].values must be set for In and NotIn, and empty for other operators",
    }
    "spec.schedule" {
        JITTER => "spec.schedule.jitter must be a duration of at most 24h, such as 90s or 1h30m",
    }
};

/// Rules for DeletedSnapshot. Users who may undelete can patch the object, so no edit may bring a deletion forward.
pub const DELETED_SNAPSHOT: &[Rule] = rules! {
    "spec.snapshot" {
        "self == oldSelf" => "spec.snapshot is immutable",
    }
    "spec.expiresAt" {
        "self >= oldSelf" => "spec.expiresAt can only be postponed",
    }
    "spec.cause" {
        "self == oldSelf || (oldSelf == 'Routine' && self == 'Flood')" => "spec.cause can change only from Routine to Flood",
    }
};

/// Rules for Artifact.
pub const ARTIFACT: &[Rule] = rules! {
    "spec" {
        "self == oldSelf" => "spec is immutable",
        "(has(self.key) ? 1 : 0) + (has(self.backupUid) ? 1 : 0) <= 1 && (has(self.key) || has(self.backupUid) || has(self.job))"
            => "spec needs key, backupUid or job, and must not have both key and backupUid",
        "has(self.baseUri) == has(self.key)" => "spec.baseUri and spec.key must be set together",
        "has(self.strategy) || !(has(self.key) || has(self.backupUid))"
            => "spec.strategy is required with spec.key and spec.backupUid",
    }
};

/// Rules for BackupStore.
pub const STORE: &[Rule] = rules! {
    "spec.layout" {
        "self.path.matches('^(([A-Za-z0-9._-]+|[{]namespace[}]|[{]application[}]|[{]any[}])/)*[{]artifact[.][.][.][}]$')"
            => "spec.layout.path must consist of literal segments, {namespace}, {application} and {any}, joined by \
                '/', and end with {artifact...}",
        "self.path.split('{namespace}').size() == (has(self.__namespace__) ? 1 : 2)"
            => "spec.layout must specify the namespace exactly once: as {namespace} in path, or in the namespace field",
        "self.path.split('{application}').size() <= 2" => "spec.layout.path has {application} more than once",
    }
    "spec" {
        "!has(self.prefix) || self.prefix == '' || (self.prefix.endsWith('/') && !self.prefix.startsWith('/'))"
            => "spec.prefix must be empty, or end with '/' and not start with '/'",
        "self.endpoint.matches('^https?://[^/]+/?$')"
            => "spec.endpoint must be a URL without a path, such as https://s3.example.org",
        "self.interval.matches('^([0-9]+(s|m|h))+$') && duration(self.interval) >= duration('1m') && duration(self.interval) <= duration('168h')"
            => "spec.interval must be a duration from 1m to 168h, such as 30m or 6h",
    }
};

/// Rules for BackupJob, matching Cozystack's CRD.
pub const BACKUP_JOB: &[Rule] = rules! {
    "spec" {
        "self.backupClassName == oldSelf.backupClassName" => "backupClassName is immutable",
    }
};

/// Rules for Restore.
pub const RESTORE: &[Rule] = rules! {
    mover: "spec.mover";
    "spec.mover.inheritSecurityContextFrom" {
        ONE_INHERITANCE_SOURCE
            => "spec.mover.inheritSecurityContextFrom needs snapshot or workloadSelector, but not both",
    }
    "spec.mover" {
        ROOT_ONLY_IF_PRIVILEGED => ROOT_WITHOUT_PRIVILEGED_MODE,
    }
    "spec.source" {
        "(has(self.snapshotRef) ? 1 : 0) + (has(self.fromPolicy) ? 1 : 0) + (has(self.identity) ? 1 : 0) == 1"
            => "spec.source needs exactly one of snapshotRef, fromPolicy, identity",
    }
    "spec.target" {
        "(has(self.pvc) ? 1 : 0) + (has(self.pvcRef) ? 1 : 0) + (has(self.populator) ? 1 : 0) + (has(self.browse) ? 1 : 0) == 1"
            => "spec.target needs exactly one of pvc, pvcRef, populator, browse",
    }
    "spec" {
        "!has(self.target.browse) || !(has(self.selection) || has(self.options))"
            => "spec.target.browse writes no files: remove spec.selection and spec.options",
        "!has(self.dryRun) || !self.dryRun || has(self.target.pvc) || has(self.target.pvcRef)"
            => "spec.dryRun checks one PVC: set spec.target.pvc or spec.target.pvcRef, or remove the field",
        "!has(self.source.identity) || has(self.repository)"
            => "spec.repository is required with source.identity: name the repository",
        "self == oldSelf || (has(self.target.populator) && has(oldSelf.target.populator))"
            => "spec is immutable unless the target is populator: create a new Restore",
    }
    "spec.repository" {
        NO_NAMESPACE_IF_CLUSTER_SCOPED
            => "spec.repository.namespace is not allowed with kind ClusterRepository: remove it",
    }
    "spec.source.identity" {
        "!has(self.snapshotID) || (!has(self.asOf) && self.offset == 0)"
            => "spec.source.identity.snapshotID cannot be combined with asOf or offset",
    }
    "spec.options" {
        "!(has(self.skipExisting) && self.skipExisting && ((has(self.overwriteFiles) && self.overwriteFiles) || self.enableFileDeletion))"
            => "spec.options.skipExisting cannot be combined with overwriteFiles or enableFileDeletion",
        "!has(self.overwriteDirectories) || (self.overwriteDirectories && ((has(self.overwriteFiles) && self.overwriteFiles) || self.enableFileDeletion))"
            => "spec.options.overwriteDirectories must be true and requires overwriteFiles or enableFileDeletion, \
                because files, directories and symlinks are overwritten together",
        "!has(self.overwriteSymlinks) || (self.overwriteSymlinks && ((has(self.overwriteFiles) && self.overwriteFiles) || self.enableFileDeletion))"
            => "spec.options.overwriteSymlinks must be true and requires overwriteFiles or enableFileDeletion, \
                because files, directories and symlinks are overwritten together",
    }
    "spec.policy" {
        r"!has(self.waitTimeout) || self.waitTimeout.matches('^([0-9]+(s|m|h))+$')"
            => "spec.policy.waitTimeout must be a duration such as 90s or 1h30m",
    }
    "spec.target.pvc" {
        CAPACITY => "spec.target.pvc.capacity must be a size such as 5Gi",
        "!has(self.accessModes) || self.accessModes.all(m, m in ['ReadWriteOnce', 'ReadWriteMany', 'ReadWriteOncePod'])"
            => "spec.target.pvc.accessModes must be writable: ReadWriteOnce, ReadWriteMany or ReadWriteOncePod",
    }
};

/// Rules for Maintenance.
pub const MAINTENANCE: &[Rule] = rules! {
    mover: "spec.mover";
    "spec.mover.securityContext" {
        NOT_ROOT
            => "spec.mover.securityContext: runAsUser and runAsGroup must be greater than 0, because maintenance \
                never runs as root",
    }
    "spec.mover.podSecurityContext" {
        NO_ROOT_GROUP => ROOT_GROUP_MESSAGE,
    }
    "spec.repository" {
        "self == oldSelf" => "spec.repository is immutable: create a new Maintenance",
        NO_NAMESPACE_IF_CLUSTER_SCOPED
            => "spec.repository.namespace is not allowed with kind ClusterRepository: remove it",
    }
    "spec.schedule.quick" {
        JITTER => "spec.schedule.quick.jitter must be a duration of at most 24h, such as 90s or 1h30m",
    }
    "spec.schedule.full" {
        JITTER => "spec.schedule.full.jitter must be a duration of at most 24h, such as 90s or 1h30m",
    }
    "spec.ownership" {
        r"!has(self.owner) || (self.owner.matches('^[A-Za-z0-9._@/:-]+$') && self.owner != 'me')"
            => "spec.ownership.owner must contain only letters, digits and . _ @ / : - and must not be 'me', which \
                kopia reserves for the current user",
    }
};

/// Rules for RepositoryReplication.
pub const REPLICATION: &[Rule] = rules! {
    "spec.destination" {
        ONE_BACKEND => "spec.destination needs exactly one of filesystem, s3, azure, gcs, sftp and webDav",
    }
    "spec.destination.s3.auth" {
        ONE_CREDENTIAL => "spec.destination.s3.auth needs exactly one of secretRef and workloadIdentity",
    }
    "spec.destination.s3" {
        ENDPOINT => "spec.destination.s3.endpoint must be [http:// or https://]host[:port] without a path and with an IPv6 host in brackets, and its scheme must agree with tls",
        CLEAN_PREFIX => "spec.destination.s3.prefix must not start with '/' or contain an empty, '.' or '..' segment",
    }
    "spec.destination.s3.tls" {
        ONE_TLS_OPTION
            => "spec.destination.s3.tls accepts at most one of disableTls, insecureSkipVerify and caBundleRef",
    }
    "spec.destination.azure.auth" {
        HAS_CREDENTIALS => "spec.destination.azure.auth.secretRef is required: name the Secret that holds the credentials",
    }
    "spec.destination.gcs.auth" {
        HAS_CREDENTIALS => "spec.destination.gcs.auth.secretRef is required: name the Secret that holds the credentials",
    }
    "spec.destination.webDav" {
        PLAIN_URL => "spec.destination.webDav.url must be an http or https URL without credentials, a query or a fragment",
    }
    "spec.destination.filesystem.volume" {
        ONE_VOLUME => "spec.destination.filesystem.volume needs exactly one key: set volume.pvc.name or volume.nfs",
    }
    "spec.mover" {
        no_reserved_keys!("podLabels") => concat!("spec.mover.podLabels ", reserved_key_message!()),
        no_reserved_keys!("podAnnotations") => concat!("spec.mover.podAnnotations ", reserved_key_message!()),
    }
    "spec.sourceRef" {
        NO_NAMESPACE_IF_CLUSTER_SCOPED
            => "spec.sourceRef.namespace is not allowed with kind ClusterRepository: remove it",
    }
    "spec.schedule" {
        JITTER => "spec.schedule.jitter must be a duration of at most 24h, such as 90s or 1h30m",
    }
};

/// Rules for Snapshot.
pub const SNAPSHOT: &[Rule] = rules! {
    "spec" {
        "!has(self.tags) || (size(self.tags) <= 10 && self.tags.all(k, size(k) > 0 && size(k) <= 63 && !k.contains(':') && !k.contains('=') && !k.startsWith('kopiur') && !k.startsWith('holdfast') && size(self.tags[k]) <= 256))"
            => "spec.tags allows at most 10 tags; keys must have 1 to 63 bytes, contain no ':' or '=' and not start \
                with kopiur or holdfast; values must have at most 256 bytes",
        "has(self.policyRef) == has(oldSelf.policyRef) && (!has(self.policyRef) || self.policyRef.name == oldSelf.policyRef.name)"
            => "spec.policyRef is immutable, because another policy could prune this backup: create a new Snapshot",
    }
};
