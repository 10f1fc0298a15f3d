//! The commands for a password, a storage key or a CA bundle that is missing, wrong or out of reach.

use std::collections::BTreeSet;

use holdfast_api::backend::Storage;
use holdfast_api::{BackupStore, RepositoryReplication, names};
use holdfast_core::command::Operand as _;
use holdfast_core::reasons::Target;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};

use super::kubectl::{self, describe, edit};
use super::{Context, word_or};
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::client::text::word;
use crate::diagnosis::Step;

impl Context<'_> {
    pub(super) fn create_secrets(&self) -> Vec<Step> {
        self.for_each_secret(|name, namespace| {
            let line = format!("kubectl create secret generic {name} -n {namespace} --from-env-file=FILE");
            Step::new(line, "FILE has a KEY=VALUE line for each key")
        })
    }

    pub(super) fn edit_secrets(&self) -> Vec<Step> {
        self.for_each_secret(|name, namespace| {
            edit(
                &ObjectName::new::<Secret>(Some(namespace), name),
                "set the key under stringData",
            )
        })
    }

    pub(super) fn allow_secrets(&self) -> Vec<Step> {
        self.for_each_secret(|name, namespace| {
            let entry = format!(r#"{{"namespace":"{namespace}","names":["{name}"]}}"#);
            let note =
                "lets the operator read the Secret. ENTRIES are the current entries, from helm get values";
            self.upgrade(&format!("--set-json 'rbac.secrets=[ENTRIES,{entry}]'"), note)
                .widens_access()
        })
    }

    /// One command for each Secret that the object or its repository references. The message says which one failed.
    fn for_each_secret(&self, command: impl Fn(&str, &str) -> Step) -> Vec<Step> {
        let mut references = secret_references(self.object);
        references.extend(self.repository_object().into_iter().flat_map(secret_references));

        // The Jobs of a namespaced object can only read Secrets in its namespace.
        let object_namespace = self.this.namespace();
        let mut secrets: BTreeSet<_> = references
            .into_iter()
            .filter_map(|SecretReference { name, namespace }| {
                Some((
                    word(name)?,
                    word_or(object_namespace.or(namespace), self.namespace),
                ))
            })
            .collect();
        if secrets.is_empty() {
            secrets.insert(("NAME", self.namespace));
        }

        let steps = secrets.iter().map(|(name, namespace)| {
            let mut step = command(name, namespace);
            if secrets.len() > 1 {
                step.note.push_str(" (only if the message names this Secret)");
            }
            step
        });
        steps.collect()
    }

    pub(super) fn replace_password(&self) -> Vec<Step> {
        let reference = self
            .repository_spec()
            .map(|spec| &spec.encryption.password_secret_ref);
        let namespace = word_or(
            reference.and_then(|secret| secret.namespace.as_deref()),
            self.namespace,
        );
        let secret = word_or(reference.map(|secret| secret.name.as_str()), "NAME");
        let key = reference.map_or(names::PASSWORD_KEY, |secret| word(&secret.key).unwrap_or("KEY"));

        let scope = kubectl::scope(self.repository.namespace());
        // A kubelet serves the old Secret while any pod on its node mounts it, so browse sessions must end first.
        let sessions =
            r#"{range .items[?(@.spec.target.browse)]}{.metadata.name} -n {.metadata.namespace}{"\n"}{end}"#;
        let stop = format!(
            "kubectl get kopiarestore {scope} -o jsonpath='{sessions}' | xargs -r -L1 kubectl delete kopiarestore"
        );
        let wait = format!(
            "kubectl wait pod {scope} -l {}={} --field-selector status.phase=Running --for=delete --timeout=2m",
            names::OP_LABEL,
            names::OP_RESOLVE
        );

        // An immutable Secret cannot be edited, so this patches a local copy and creates the Secret again from it.
        let replace = format!(
            "kubectl create secret generic {secret} --from-file={key}=FILE --dry-run=client -o json \
             | kubectl patch secret {secret} -n {namespace} --patch-file=/dev/stdin --dry-run=client -o json \
             | kubectl replace --force -f -"
        );

        vec![
            Step::new(
                stop,
                "stops browse sessions, whose nodes would keep the old password",
            ),
            Step::new(wait, ""),
            Step::new(
                replace,
                "FILE has the correct password, which replaces the stored one",
            ),
        ]
    }

    pub(super) fn edit_credentials(&self) -> Step {
        let reference = self.storage().secret().map(|secret| secret.reference);
        let namespace = reference
            .and_then(|secret| secret.namespace.as_deref())
            .or(Some(self.namespace));

        if reference.is_none()
            && let Some(name) = self.storage().service_account()
        {
            let account = ObjectName::new::<ServiceAccount>(namespace, name);
            return describe(account, "check the role's trust policy and bucket permissions");
        }

        let secret = ObjectName::new::<Secret>(namespace, reference.map_or("NAME", |secret| &secret.name));
        let mut step = edit(
            &secret,
            "correct the keys, or else the permissions on the storage",
        );
        if matches!(self.storage(), Storage::S3(_)) {
            step.note
                .push_str(". Replace temporary keys with permanent ones, or with workload identity");
        }
        step
    }

    pub(super) fn create_ca_bundle(&self) -> Step {
        let bundle = self.storage().ca_bundle();
        let key = word_or(bundle.map(|bundle| bundle.key.as_str()), "KEY");
        let name = word_or(bundle.map(|bundle| bundle.config_map_name.as_str()), "NAME");

        let line = format!(
            "kubectl create configmap {name} -n {} --from-file={key}=FILE --dry-run=client -o yaml \
             | kubectl apply --server-side -f -",
            self.namespace
        );
        Step::new(line, "FILE has the certificates")
    }

    pub(super) fn allow_projection(&self) -> Vec<Step> {
        if !self.uses_cluster_repository() {
            return vec![self.edit(Target::JobSettings, "remove spec.credentialProjection")];
        }

        let mut steps = Vec::new();
        if !self.repository_object().is_some_and(AnyObject::allows_projection) {
            let note =
                "set spec.credentialProjection.allowed, which lets each allowed namespace read the keys";
            steps.push(edit(&self.repository, note).widens_access());
        }

        let note = "lets the operator copy keys to namespaces; only if the message names this value";
        steps.push(
            self.upgrade("--set features.credentialProjection.enabled=true", note)
                .widens_access(),
        );
        steps
    }
}

struct SecretReference<'a> {
    name: &'a str,
    namespace: Option<&'a str>,
}

impl<'a> SecretReference<'a> {
    fn new(name: &'a str, namespace: Option<&'a str>) -> Self {
        Self { name, namespace }
    }
}

/// The Secrets that the object's spec refers to.
fn secret_references(object: &AnyObject) -> Vec<SecretReference<'_>> {
    let mut found = Vec::new();
    let mut backend = object
        .get::<RepositoryReplication>()
        .map(|copy| &copy.spec.destination);

    if let Some(spec) = object.repository_spec() {
        backend = Some(&spec.backend);
        let password = &spec.encryption.password_secret_ref;
        found.push(SecretReference::new(
            &password.name,
            password.namespace.as_deref(),
        ));
        let login = spec
            .server
            .as_ref()
            .and_then(|server| server.auth.as_ref()?.secret_ref.as_ref());
        found.extend(login.map(|login| SecretReference::new(&login.name, None)));
    }

    if let Some(keys) = backend.and_then(|backend| backend.storage().secret()) {
        found.push(SecretReference::new(
            &keys.reference.name,
            keys.reference.namespace.as_deref(),
        ));
    }

    if let Some(BackupStore { spec, .. }) = object.get() {
        let keys = &spec.credentials;
        found.push(SecretReference::new(&keys.name, keys.namespace.as_deref()));
        if let Some(bundle) = &spec.ca_bundle {
            found.push(SecretReference::new(&bundle.name, bundle.namespace.as_deref()));
        }
    }

    found
}
