//! MongoDB. Its packages have no client, so the test speaks the few parts of the wire protocol that it needs.

use super::Verdict;
use super::load::{ACCOUNTS, Database, Load, account, under_both_loads};
use super::processes::Server;
use crate::support::{Fixture, random_bytes};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Command;

under_both_loads!(MongoDb: "slow, needs mongodb", "slow, needs kopia, mongodb");

struct MongoDb {
    connection: UnixStream,
    _server: Server,
}

impl MongoDb {
    fn start(fixture: &Fixture, volume: &str) -> Result<Self, String> {
        let path = fixture.path(volume);
        let socket = path.with_extension("sock");
        let _ = fs::remove_file(&socket);

        let mut command = Command::new("mongod");
        command.arg("--dbpath").arg(path.join("data"));
        command.arg("--bind_ip").arg(&socket).args([
            "--nounixsocket",
            "--wiredTigerCacheSizeGB=0.25",
            "--wiredTigerEngineConfigString=log=(file_max=4MB)",
        ]);
        let is_ready = || UnixStream::connect(&socket).is_ok();
        let _server = Server::start(&mut command, &path.with_extension("log"), is_ready)?;
        let connection = UnixStream::connect(&socket).map_err(|error| error.to_string())?;
        Ok(Self { connection, _server })
    }

    /// Runs the command `name` on a collection, and returns the encoded reply.
    fn run(&mut self, name: &str, collection: &str, mut options: Value) -> Result<Vec<u8>, String> {
        options["$db"] = json!(if name == "fsync" { "admin" } else { "bank" });
        let collection = json!(collection);
        let options = options.as_object().unwrap().iter();
        let fields = [(name.to_owned(), &collection)].into_iter();
        let command = document(&mut fields.chain(options.map(|(key, value)| (key.clone(), value))));

        let reply = self.exchange(&command);
        let reply = reply.map_err(|error| format!("{name} fails: {error}"))?;
        if field(&reply, DOUBLE, "ok") != Some(1_f64.to_le_bytes()) {
            return Err(format!("{name} fails: {}", reply.escape_ascii()));
        }
        Ok(reply)
    }

    /// The header of a message has its length, two IDs, its type and flags. One byte then announces the document.
    fn exchange(&mut self, command: &[u8]) -> io::Result<Vec<u8>> {
        const OP_MSG: u32 = 2013;
        let header = [command.len() as u32 + 21, 1, 0, OP_MSG, 0].map(u32::to_le_bytes);
        self.connection
            .write_all(&[header.as_flattened(), &[0], command].concat())?;

        let mut length = [0; 4];
        self.connection.read_exact(&mut length)?;
        let mut reply = vec![0; u32::from_le_bytes(length) as usize - length.len()];
        self.connection.read_exact(&mut reply)?;
        Ok(reply)
    }

    /// Reads every document of the collection, and adds up `term`.
    fn sum(&mut self, collection: &str, term: &str) -> Result<u64, String> {
        let pipeline = json!([
            { "$group": { "_id": 0, "total": { "$sum": term } } },
            { "$set": { "total": { "$toLong": "$total" } } },
        ]);
        let reply = self.run(
            "aggregate",
            collection,
            json!({ "pipeline": pipeline, "cursor": {} }),
        )?;
        Ok(field(&reply, INTEGER, "total").map_or(0, u64::from_le_bytes))
    }
}

impl Database for MongoDb {
    fn create(fixture: &Fixture, _: Load) -> Self {
        fixture.directory("source/data", 0o755);
        let mut database = Self::start(fixture, "source").unwrap();

        let fillers = random_bytes(ACCOUNTS as usize * 150);
        let account =
            |(id, filler)| json!({ "_id": id, "balance": 0, "filler": BASE64_STANDARD.encode(filler) });
        let documents: Vec<_> = (1..=ACCOUNTS).zip(fillers.chunks(150)).map(account).collect();
        let indexes = json!([{ "name": "balances", "key": { "balance": 1 } }]);
        for (name, options) in [
            ("createIndexes", json!({ "indexes": indexes })),
            ("insert", json!({ "documents": documents })),
        ] {
            database.run(name, "accounts", options).unwrap();
        }
        database.reorganize();
        database
    }

    /// A server without replicas has no transactions, so the history can be one commit ahead of the balances.
    fn commit(&mut self, number: u64) {
        let insert = json!({ "documents": [{ "_id": number, "amount": 1 }] });
        self.run("insert", "history", insert).unwrap();
        let change = json!({ "q": { "_id": account(number, ACCOUNTS) }, "u": { "$inc": { "balance": 1 } } });
        let update = json!({ "updates": [change], "writeConcern": { "j": true } });
        self.run("update", "accounts", update).unwrap();
    }

    fn reorganize(&mut self) {
        self.run("fsync", "", json!({})).unwrap();
    }

    fn check(fixture: &Fixture) -> Verdict {
        let mut database = Self::start(fixture, "target")?;
        for collection in ["accounts", "history"] {
            let report = database.run("validate", collection, json!({ "full": true }))?;
            // The collection and each of its indexes have such a field.
            let has = |field: &[u8]| report.windows(field.len()).any(|window| window == field);
            if !has(b"valid\0\x01") || has(b"valid\0\0") {
                return Err(format!("{collection} is invalid: {}", report.escape_ascii()));
            }
        }

        let commits = database.sum("accounts", "$balance")?;
        match database.sum("history", "$amount")? {
            history if history == commits || history == commits + 1 => Ok(commits),
            history => Err(format!("{history} commits do not add up to {commits}")),
        }
    }
}

// The types of BSON.
const DOUBLE: u8 = 1;
const STRING: u8 = 2;
const DOCUMENT: u8 = 3;
const ARRAY: u8 = 4;
const BOOLEAN: u8 = 8;
const INTEGER: u8 = 18;

fn document(fields: &mut dyn Iterator<Item = (String, &Value)>) -> Vec<u8> {
    let length = |bytes: usize| (bytes as u32).to_le_bytes();
    let mut body = Vec::new();
    for (name, value) in fields {
        let (kind, bytes) = match value {
            Value::Bool(flag) => (BOOLEAN, vec![u8::from(*flag)]),
            Value::String(text) => (STRING, [&length(text.len() + 1), text.as_bytes(), &[0]].concat()),
            Value::Array(items) => (ARRAY, document(&mut (0..).map(|n: u32| n.to_string()).zip(items))),
            Value::Object(fields) => (
                DOCUMENT,
                document(&mut fields.keys().cloned().zip(fields.values())),
            ),
            number => (INTEGER, number.as_u64().unwrap().to_le_bytes().to_vec()),
        };
        body.extend([&[kind], name.as_bytes(), &[0], &bytes].concat());
    }
    [&length(body.len() + 5)[..], &body, &[0]].concat()
}

/// The first value with this type and name, at any depth of a reply.
fn field<const N: usize>(reply: &[u8], kind: u8, name: &str) -> Option<[u8; N]> {
    let key = [&[kind], name.as_bytes(), &[0]].concat();
    let start = reply.windows(key.len()).position(|window| window == key)?;
    reply[start + key.len()..].first_chunk().copied()
}
