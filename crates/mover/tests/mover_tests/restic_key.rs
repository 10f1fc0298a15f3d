//! Makes a Restic repository cheap to open. With the default scrypt parameters, deriving the key is nine tenths of a
//! mover run in these tests. The engine's tests and the cluster scenarios keep the default.

use crate::support::{PASSWORD, random_bytes, source};
use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead as _;
use holdfast_protocol::ids::RepositoryId;
use rustic_core::Id;
use rustic_core::repofile::{KeyFile, MasterKey};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::fs;
use std::path::Path;

/// Writes the key and the config of a new repository, which is all that it has in a bucket. Returns its unique ID.
pub fn create_repository(repository: &Path) -> RepositoryId {
    let unique_id = RepositoryId::from(Id::random().to_hex().as_str());
    fs::create_dir(repository.join("keys")).unwrap();
    write_key_and_config(repository, &repository.join("keys/new"), &unique_id);
    unique_id
}

/// Replaces the key of an empty repository, and keeps the owners and modes of its files.
///
/// The master key and the config are also new, because reading the old ones would take another derivation.
pub fn replace(repository: &Path, unique_id: &str) {
    let mut keys = fs::read_dir(repository.join("keys")).unwrap();
    write_key_and_config(repository, &keys.next().unwrap().unwrap().path(), unique_id);
}

/// Writes a new key to `key_path`, and then names the file after its hash.
fn write_key_and_config(repository: &Path, key_path: &Path, unique_id: &str) {
    let master = MasterKey::new();
    let parameters = json!({ "kdf": "scrypt", "N": 16, "r": 8, "p": 1, "salt": "", "data": "" });
    let mut file: KeyFile = serde_json::from_value(parameters).unwrap();
    file.salt = random_bytes(64);
    file.data = encrypt(file.kdf_key(&PASSWORD).unwrap().to_keys().into(), &json!(master));

    let bytes = serde_json::to_vec(&file).unwrap();
    fs::write(key_path, &bytes).unwrap();
    let id = Id::new(Sha256::digest(&bytes).into());
    fs::rename(key_path, key_path.with_file_name(id.to_hex().as_str())).unwrap();

    write_config(repository, master, unique_id, json!({}));
}

/// Gives the repository chunks of 8 KiB and packs of 128 KiB, so that a backup reads little ahead of its uploads.
pub fn use_small_packs(repository: &Path, unique_id: &str) {
    let settings = json!({
        "chunker": "FixedSize",
        "chunk_size": 8 << 10,
        "datapack_size": 128 << 10,
        "datapack_growfactor": 0,
    });
    write_config(repository, read_master_key(repository), unique_id, settings);
}

/// Writes the repository's encrypted `config` file. `config` is a JSON object with optional settings, such as the pack size.
fn write_config(repository: &Path, master: MasterKey, unique_id: &str, mut config: Value) {
    config["version"] = json!(2);
    config["id"] = json!(unique_id);
    // Any irreducible polynomial of degree 53 is valid.
    config["chunker_polynomial"] = json!("3da3358b4dc173");

    let config = encrypt([master.encrypt, master.mac.k, master.mac.r], &config);
    fs::write(repository.join("config"), config).unwrap();
}

/// Writes a snapshot of the tests' source from the start of `year`. Its root `tree` can have entries that no volume has.
pub fn write_snapshot(repository: &Path, year: u16, tree: &Value) {
    let master = read_master_key(repository);
    let key = [master.encrypt, master.mac.k, master.mac.r];
    let hash = |bytes: &[u8]| Id::new(Sha256::digest(bytes).into()).to_hex().to_string();

    // The pack lacks its header, which only a repair of the index reads.
    let tree_id = hash(tree.to_string().as_bytes());
    let pack = encrypt(key.clone(), tree);
    let pack_id = hash(&pack);
    let directory = repository.join("data").join(&pack_id[..2]);
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join(&pack_id), &pack).unwrap();

    let blob = json!({ "id": tree_id, "type": "tree", "offset": 0, "length": pack.len() });
    let index = json!({ "packs": [{ "id": pack_id, "size": pack.len(), "blobs": [blob] }] });
    let source = source();
    let snapshot = json!({
        "time": format!("{year}-01-01T00:00:00Z"),
        "tree": tree_id,
        "username": source.username,
        "hostname": source.hostname,
        "paths": [source.path],
    });
    for (directory, value) in [("index", index), ("snapshots", snapshot)] {
        let bytes = encrypt(key.clone(), &value);
        fs::write(repository.join(directory).join(hash(&bytes)), bytes).unwrap();
    }
}

fn read_master_key(repository: &Path) -> MasterKey {
    let mut keys = fs::read_dir(repository.join("keys")).unwrap();
    let json = fs::read(keys.next().unwrap().unwrap().path()).unwrap();
    let file: KeyFile = serde_json::from_slice(&json).unwrap();

    let key: [Vec<u8>; 3] = file.kdf_key(&PASSWORD).unwrap().to_keys().into();
    let key: aes256ctr_poly1305aes::Key = key.into_iter().flatten().collect();
    let (nonce, encrypted) = file.data.split_at(16);
    let json = Aes256CtrPoly1305Aes::new(&key).decrypt(nonce.into(), encrypted);
    serde_json::from_slice(&json.unwrap()).unwrap()
}

fn encrypt(key: [Vec<u8>; 3], value: &Value) -> Vec<u8> {
    let key: aes256ctr_poly1305aes::Key = key.into_iter().flatten().collect();
    let nonce = random_bytes(16);
    let encrypted =
        Aes256CtrPoly1305Aes::new(&key).encrypt(nonce.as_slice().into(), value.to_string().as_bytes());
    [nonce, encrypted.unwrap()].concat()
}
