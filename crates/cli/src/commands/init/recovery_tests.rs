//! Tests that what `init` sets up can be found and opened again: saved passwords, password files, prefixes and volumes.

use std::cell::{Cell, RefCell};
use std::env::VarError;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use holdfast_protocol::outcome::FailureClass;
use k8s_openapi::ByteString;
use serde_json::{Value, json};
use tempfile::{NamedTempFile, TempDir};

use crate::testing::{Fault, Op, Output, TestEnv};

const INIT: &str = "init s3://bucket/shop --credentials-secret keys";

thread_local! {
    static DATA_DIR: RefCell<TempDir> = RefCell::new(TempDir::new().unwrap());
    /// Whether the user's shell has the keys for S3.
    pub static HAS_KEYS: Cell<bool> = const { Cell::new(false) };
}

/// Replaces the user's environment in all tests of the plugin.
pub fn var(name: &str) -> Result<String, VarError> {
    let is_set = HAS_KEYS.get() && ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].contains(&name);
    is_set.then(|| "hunter2".to_owned()).ok_or(VarError::NotPresent)
}

/// Replaces the user's data directory in all tests of the plugin.
pub fn data_dir() -> Option<PathBuf> {
    DATA_DIR.with_borrow(|directory| Some(directory.path().to_owned()))
}

/// A new cluster and a new computer.
async fn start() -> TestEnv {
    DATA_DIR.set(TempDir::new().unwrap());
    with_keys(TestEnv::new().await)
}

fn with_keys(env: TestEnv) -> TestEnv {
    let keys = json!({ "data": { "AWS_ACCESS_KEY_ID": "eA==", "AWS_SECRET_ACCESS_KEY": "eA==" } });
    env.put("secrets/keys", keys);
    env
}

fn saved_files() -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir().unwrap().join("holdfast/passwords"));
    let mut all: Vec<_> = entries
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
        .collect();
    all.sort();
    all
}

fn saved() -> Vec<Vec<u8>> {
    saved_files().iter().map(|path| fs::read(path).unwrap()).collect()
}

/// The value in the Secret of the Repository with this name.
fn password(env: &TestEnv, name: &str) -> Vec<u8> {
    let repository = env.get(&format!("repositories/{name}"));
    let secret = repository["spec"]["encryption"]["passwordSecretRef"]["name"].as_str();
    let value = env.get(&format!("secrets/{}", secret.unwrap()))["data"]["KOPIA_PASSWORD"].take();
    serde_json::from_value::<ByteString>(value).unwrap().0
}

async fn run_with_file(env: &TestEnv, line: &str, contents: &[u8]) -> Output {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, contents).unwrap();
    env.run(&format!("{line} --password-file {}", file.path().display()))
        .await
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

fn add_pvc(env: &TestEnv, key: &str) {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    env.put(&format!("persistentvolumeclaims/{key}"), json!({ "spec": spec }));
}

#[tokio::test(start_paused = true)]
async fn generated_password_is_saved_and_opens_the_repository_in_a_new_cluster() {
    let mut env = start().await;
    env.ok(&format!("{INIT} --dry-run -o yaml")).await;
    env.ok(&format!("{INIT} --dry-run=server")).await;
    assert_eq!(saved_files(), [] as [PathBuf; 0]);

    let output = env.ok(INIT).await;
    let file = saved_files().remove(0);
    output
        .assert_has(file.to_str().unwrap())
        .assert_has("Store the password outside");
    assert!(!output.text.contains("Keep a copy"), "{output}");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    // Later versions must find the file.
    assert_eq!(file.file_name().unwrap(), "s3-bucket-shop-94049034");

    let first = password(&env, "backups");
    for line in [
        INIT,
        "init s3://bucket/shop/ --credentials-secret keys --existing",
    ] {
        env = with_keys(env.replace_cluster().await);
        env.ok(line).await;
        assert_eq!(password(&env, "backups"), first);
        assert_eq!(saved(), std::slice::from_ref(&first));
    }
}

#[tokio::test(start_paused = true)]
async fn each_location_has_its_own_password() {
    let env = start().await;
    env.add_namespace("blog");
    add_pvc(&env, "shop/vault");
    add_pvc(&env, "blog/vault");
    let long = format!("s3://bucket/{}", "a".repeat(400));
    let urls = [
        "s3://bucket/a/b",
        "s3://bucket/a-b",
        "s3://bucket/a/b --endpoint one.example",
        "s3://bucket/a/b --endpoint two.example",
        &long,
        "pvc://vault",
        "pvc://vault/other",
        "pvc://vault -n blog",
    ];
    for (index, url) in urls.iter().enumerate() {
        env.ok(&format!(
            "init {url} --name r{index} --credentials-secret keys --wait=false"
        ))
        .await;
    }

    let distinct: std::collections::BTreeSet<_> = saved().into_iter().collect();
    assert_eq!(distinct.len(), urls.len());
}

#[tokio::test(start_paused = true)]
async fn given_password_and_existing_secret_win_and_overwrite_nothing() {
    let env = start().await;
    env.ok(INIT).await;
    let before = saved();

    run_with_file(&env, &format!("{INIT} --name given"), b"mine").await;
    env.put(
        "secrets/own-password",
        json!({ "data": { "KOPIA_PASSWORD": ByteString("own".into()) } }),
    );
    env.ok(&format!("{INIT} --name own")).await;
    assert_eq!(
        [password(&env, "given"), password(&env, "own")],
        ["mine", "own"].map(Vec::from)
    );
    assert_eq!(saved(), before);

    // Another computer has generated this one.
    let other = "0f".repeat(24).into_bytes();
    env.put(
        "secrets/other-password",
        json!({ "data": { "KOPIA_PASSWORD": ByteString(other.clone()) } }),
    );
    env.ok(&format!("{INIT} --name other")).await;
    assert_eq!(saved(), [before[0].clone(), other]);
}

#[tokio::test(start_paused = true)]
async fn corrected_location_ends_with_a_saved_password() {
    let mut env = start().await;
    let mut passwords = Vec::new();
    // The second round is a recovery, in which the mistyped location gets another password.
    for typo in ["shpo", "sohp"] {
        env.set_fault(
            Op::Connect,
            Fault::Fail(FailureClass::CredentialsRefused, "denied"),
        );
        assert_eq!(env.run(&INIT.replace("shop", typo)).await.code, 1);
        env.clear_faults();

        env.ok(INIT).await;
        passwords.push(password(&env, "backups"));
        env = with_keys(env.replace_cluster().await);
    }
    assert_eq!(passwords[0], passwords[1]);
}

#[tokio::test(start_paused = true)]
async fn generated_password_that_does_not_open_the_repository_is_not_kept() {
    let env = start().await;
    env.ok(INIT).await;
    let before = saved();

    let env = with_keys(env.replace_cluster().await);
    env.set_fault(Op::Connect, Fault::Fail(FailureClass::InvalidPassword, "invalid"));
    let other = "init s3://bucket/other --name other --credentials-secret keys";
    env.run(other).await.assert_has("Removed the saved password");
    assert_eq!(env.run(INIT).await.code, 1);
    assert_eq!(saved(), before);
}

#[tokio::test(start_paused = true)]
async fn empty_pvc_of_a_recovery_is_not_retained() {
    let env = start().await;
    add_pvc(&env, "shop/vault");
    let output = run_with_file(&env, "init pvc://vault --existing", b"secret").await;
    assert!(
        !output.assert_has("no repository").text.contains("Retain"),
        "{output}"
    );
}

#[tokio::test(start_paused = true)]
async fn password_is_saved_before_its_secret_is_created() {
    let env = start().await;
    env.forbid("create", "secrets");
    assert_ne!(env.run(INIT).await.code, 0);

    let env = with_keys(env.replace_cluster().await);
    let before = saved();
    env.ok(INIT).await;
    assert_eq!(before, [password(&env, "backups")]);
}

#[tokio::test(start_paused = true)]
async fn init_continues_if_it_cannot_save() {
    let env = start().await;
    fs::write(data_dir().unwrap().join("holdfast"), "").unwrap();
    let output = env.ok(INIT).await;
    output
        .assert_has("cannot save the password")
        .assert_has("Store the password outside");
}

#[tokio::test(start_paused = true)]
async fn new_repository_gets_the_visible_text_and_an_existing_one_the_exact_bytes() {
    let env = start().await;
    let files = [
        "pä ss\r\n".into(),
        "pä ss\n\n".into(),
        "\u{feff}pä ss".into(),
        utf16("\u{feff}pä ss\r\n", u16::to_le_bytes),
        utf16("\u{feff}pä ss\r\n", u16::to_be_bytes),
    ];
    for (index, file) in files.iter().enumerate() {
        let (new, old) = (format!("new{index}"), format!("old{index}"));
        // A repetition compares the file with the Secret.
        for flags in [&new, &new, &format!("{old} --existing")] {
            let output = run_with_file(&env, &format!("{INIT} --name {flags}"), file).await;
            assert_eq!(output.code, 0, "{output}");
        }
        assert_eq!(password(&env, &new), "pä ss".as_bytes());
        assert_eq!(password(&env, &old), *file);
    }
}

#[tokio::test(start_paused = true)]
async fn invisible_character_is_refused_by_name_unless_the_repository_exists() {
    let env = start().await;
    for (file, cause) in [
        ("secret \n".into(), "ends with a space (U+0020)"),
        ("\u{a0}secret".into(), "starts with a no-break space (U+00A0)"),
        (
            "secret\u{200e}".into(),
            "ends with an invisible character (U+200E)",
        ),
        ("secret\nuser: me\n".into(), "a line break"),
        (
            utf16("secret", u16::to_le_bytes),
            "UTF-16 without a byte-order mark",
        ),
        (b"s\xe9cret".into(), "not UTF-8"),
        ("\u{feff}\r\n".into(), "empty"),
    ] {
        let output = run_with_file(&env, INIT, &file).await;
        assert_eq!(output.assert_has(cause).code, 1);
    }
    for url in [
        "s3://bucket/shop\u{200b}",
        "s3://bucket/shop\u{200b}/",
        "\u{200b}pvc://vault",
    ] {
        let output = env.run(&format!("init {url} --credentials-secret keys")).await;
        assert_eq!(output.assert_has("a zero-width space (U+200B)").code, 1);
    }
    assert_eq!((env.names("repositories").len(), saved().len()), (0, 0));

    env.ok(INIT).await;
    let output = run_with_file(&env, &format!("{INIT} --name old --existing"), b"secret ").await;
    assert_eq!(
        output.assert_has("warning: the password ends with a space").code,
        0
    );
}

/// Creates a repository from a manifest with this `backend`, and returns a new cluster.
async fn after_manifest(backend: &Value, engine: &str) -> TestEnv {
    let env = start().await;
    add_pvc(&env, "shop/vault");
    env.put(
        "secrets/password",
        json!({ "data": { "KOPIA_PASSWORD": "eA==" } }),
    );
    let spec = json!({
        "engine": engine, "backend": backend, "create": { "enabled": true },
        "encryption": { "passwordSecretRef": { "name": "password" } },
    });
    env.put("repositories/old", json!({ "spec": spec }));
    env.settle().await;

    let env = with_keys(env.replace_cluster().await);
    add_pvc(&env, "shop/vault");
    env
}

#[tokio::test(start_paused = true)]
async fn existing_repository_is_found_under_the_other_spelling() {
    let bucket = json!({ "s3": { "bucket": "bucket", "prefix": "shop", "auth": { "secretRef": { "name": "keys" } } } });
    let root = json!({ "filesystem": { "path": "/", "volume": { "pvc": { "name": "vault" } } } });
    for (backend, engine, line) in [(&bucket, "Kopia", INIT), (&root, "Restic", "init pvc://vault/")] {
        let env = after_manifest(backend, engine).await;
        for _ in 0..2 {
            let output = run_with_file(&env, &format!("{line} --existing"), b"x").await;
            assert_eq!(output.assert_has(engine).code, 0, "{output}");
            assert_eq!(env.get("repositories/backups")["spec"]["backend"], *backend);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_search_leaves_the_typed_location() {
    let env = start().await;
    let output = run_with_file(&env, &format!("{INIT} --existing"), b"x").await;
    output.assert_has("there is no repository at s3://bucket/shop/ (Kopia)");
    let spec = env.get("repositories/backups")["spec"].take();
    assert_eq!(
        [&spec["backend"]["s3"]["prefix"], &spec["engine"]],
        ["shop/", "Kopia"]
    );
}

#[tokio::test(start_paused = true)]
async fn last_slash_of_a_pvc_url_changes_nothing() {
    let env = start().await;
    add_pvc(&env, "shop/vault");
    env.ok("init pvc://vault/")
        .await
        .assert_has("(/repository, Kopia)");
    env.ok("init pvc://vault").await;
}

#[tokio::test(start_paused = true)]
async fn volume_is_retained_and_a_recovery_prints_how_to_bind_it() {
    let env = start().await;
    add_pvc(&env, "shop/vault");
    env.ok("init pvc://vault")
        .await
        .assert_has("reclaim policy Retain");
    assert_eq!(env.findings("").await, [] as [&str; 0]);

    let volume = env.names("persistentvolumes").remove(0);
    env.delete("repositories/backups");
    env.delete("persistentvolumeclaims/vault");
    env.settle().await;
    env.put(
        &format!("persistentvolumes/{volume}"),
        json!({ "status": { "phase": "Released" } }),
    );

    let steps = [
        format!("kubectl patch pv {volume} "),
        format!(r#""volumeName":"{volume}""#),
    ];
    let output = env.run("init pvc://vault").await;
    assert_eq!(output.assert_has(&steps[0]).assert_has(&steps[1]).code, 1);
    assert_eq!(env.names("repositories"), [] as [&str; 0]);

    add_pvc(&env, "shop/vault");
    env.ok("init pvc://vault")
        .await
        .assert_has("warning: an earlier PVC")
        .assert_has(&steps[1]);
}

#[tokio::test(start_paused = true)]
async fn user_who_cannot_retain_the_volume_gets_the_command() {
    let env = start().await;
    add_pvc(&env, "shop/vault");
    env.forbid("patch", "persistentvolumes");
    let output = env.ok("init pvc://vault").await;
    assert!(!output.assert_has("kubectl patch pv").text.contains("now has"));
}

#[tokio::test(start_paused = true)]
async fn time_that_deletions_prints_selects_its_backup() {
    let env = TestEnv::protected().await;
    env.ok("backup wiki").await;
    let first = env.names("snapshots").remove(0);
    let listed = env.ok("snapshots").await.stdout;
    env.delete(&format!("snapshots/{first}"));
    env.settle().await;

    let row = listed.lines().find(|row| row.contains(&first)).unwrap();
    let time = row.split(' ').find(|cell| cell.ends_with('Z')).unwrap();
    env.ok("deletions").await.assert_has(time);
}

#[tokio::test(start_paused = true)]
async fn init_says_that_it_copies_the_key_of_the_shell_and_who_can_read_it() {
    let env = start().await;
    HAS_KEYS.set(true);
    for (line, namespace) in [
        ("init s3://bucket/blog --name blog --dry-run -n shop", "shop"),
        ("init s3://bucket/blog --name blog", "shop"),
        ("init s3://bucket/all --name blog --cluster", "holdfast-system"),
    ] {
        let output = env.ok(line).await;
        output
            .assert_has("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from your environment")
            .assert_has("Secret blog-credentials")
            .assert_has(&format!("role edit in namespace {namespace}"));
        assert!(!output.text.contains("hunter2"), "{output}");
    }

    for copies_nothing in [INIT, "init s3://bucket/blog --name blog"] {
        assert!(!env.ok(copies_nothing).await.text.contains("AWS_ACCESS_KEY_ID"));
    }
}
