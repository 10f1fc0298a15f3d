use super::*;
use std::sync::Mutex;

/// A Secret in memory.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Option<Stored>>>);

impl CertStore for Memory {
    async fn get(&self) -> Result<Option<Stored>, StoreError> {
        Ok(self.0.lock().expect("lock").clone())
    }

    async fn put(&self, version: Option<&str>, material: &Material) -> Result<(), StoreError> {
        let mut secret = self.0.lock().expect("lock");
        let known = secret.as_ref().map(|stored| stored.version.clone());
        if known.as_deref() != version {
            return Err(StoreError::Conflict);
        }
        let next = known.map_or(0, |v| v.parse::<u64>().expect("a number") + 1);
        *secret = Some(Stored {
            version: next.to_string(),
            material: Some(material.clone()),
        });
        Ok(())
    }
}

#[tokio::test]
async fn leader_issues_certificate_and_all_replicas_serve_it() {
    let store = Memory::default();
    let end = CancellationToken::new();
    let standby = Certs::default();
    let leader = Certs::default();
    let spawn = |certs: &Certs, leadership: Leadership| {
        tokio::spawn(run(
            store.clone(),
            names("ns"),
            certs.clone(),
            leadership,
            end.clone(),
        ))
    };
    let waiting = spawn(&standby, Leadership::standby());
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(
        standby.bundle().is_none() && store.0.lock().expect("lock").is_none(),
        "a standby writes nothing"
    );
    let leading = spawn(&leader, Leadership::always());
    tokio::time::timeout(Duration::from_secs(120), async {
        leader.ready().await;
        standby.ready().await;
    })
    .await
    .expect("both serve");
    assert_eq!(standby.bundle(), leader.bundle());
    end.cancel();
    waiting.await.expect("ended");
    leading.await.expect("ended");
}

#[tokio::test]
async fn only_leader_rewrites_invalid_secret() {
    let store = Memory::default();
    let mut bad = renew(None, &names("ns"), Timestamp::now())
        .expect("made")
        .changed
        .expect("changed");
    let other = renew(None, &names("ns"), Timestamp::now())
        .expect("made")
        .changed
        .expect("changed");
    bad.leaf.key = other.leaf.key;
    for material in [Some(bad), None] {
        *store.0.lock().expect("lock") = Some(Stored {
            version: "5".into(),
            material,
        });
        let seen = sync(&store, &names("ns"), &Leadership::standby())
            .await
            .expect("read");
        assert!(seen.is_none());
        let issued = sync(&store, &names("ns"), &Leadership::always())
            .await
            .expect("made")
            .expect("made");
        assert!(issued.server_config().is_ok());
        assert_eq!(
            store.0.lock().expect("lock").as_ref().expect("stored").version,
            "6"
        );
    }
}

#[tokio::test]
async fn concurrent_write_is_not_overwritten() {
    struct Racing(Memory);
    impl CertStore for Racing {
        async fn get(&self) -> Result<Option<Stored>, StoreError> {
            let stored = self.0.get().await;
            let theirs = renew(None, &names("ns"), Timestamp::now())
                .expect("made")
                .changed
                .expect("changed");
            self.0.put(None, &theirs).await?; // between our read and our write
            stored
        }
        async fn put(&self, version: Option<&str>, material: &Material) -> Result<(), StoreError> {
            self.0.put(version, material).await
        }
    }
    let memory = Memory::default();
    let error = sync(&Racing(memory.clone()), &names("ns"), &Leadership::always()).await;
    assert!(error.is_err());
    assert_eq!(
        memory.0.lock().expect("lock").as_ref().expect("stored").version,
        "0"
    );
}

#[test]
fn reload_updates_existing_tls_config() {
    let first = renew(None, &names("ns"), Timestamp::now())
        .expect("made")
        .changed
        .expect("changed");
    let second = renew(None, &names("ns"), Timestamp::now())
        .expect("made")
        .changed
        .expect("changed");
    let certs = Certs::default();
    certs.load(&first).expect("served");
    let config = certs.0.borrow().as_ref().expect("loaded").rustls.clone();
    let before = config.get_inner();
    certs.load(&second).expect("served");
    assert!(!Arc::ptr_eq(&before, &config.get_inner()));
    assert_eq!(certs.bundle().as_deref(), Some(second.bundle().as_str()));
}

#[tokio::test]
async fn directory_is_reloaded_only_when_certificate_and_key_match() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    let certs = Certs::default();
    for _ in 0..2 {
        let previous = certs.bundle();
        let material = renew(None, &names("ns"), Timestamp::now())
            .unwrap()
            .changed
            .unwrap();
        write("tls.crt", &material.leaf.certificate);
        write("ca.crt", &material.bundle());
        assert!(certs.load_directory(directory.path()).await.is_err());
        assert_eq!(certs.bundle(), previous);
        write("tls.key", material.leaf.key.pem());
        certs.load_directory(directory.path()).await.unwrap();
        assert_eq!(certs.bundle(), Some(material.bundle().into()));
    }
}
