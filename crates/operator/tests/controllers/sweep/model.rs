//! Fake repositories and a fake mover that executes delete batches against them.
//!
//! Faults can be injected per snapshot ID or per mover run.

use holdfast_protocol::JOB_SPEC_ANNOTATION;
use holdfast_protocol::work::{MoverJobSpec, Operation, short_id};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// A fault that affects a whole mover run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoverFault {
    /// The deletions succeed but the termination message is lost.
    MessageLost,
    /// The mover is killed halfway through the batch.
    KilledHalfWay,
    /// The backend is unreachable and nothing is deleted.
    Unreachable,
    /// The container never starts.
    NeverStarts,
}

/// The exit status and termination message of a mover.
pub struct MoverExit {
    pub succeeded: bool,
    pub message: String,
}

#[derive(Default)]
pub struct Model {
    /// Snapshot IDs by repository unique ID.
    pub stores: BTreeMap<String, BTreeSet<String>>,
    /// Injected result code and remaining count, by snapshot ID.
    pub codes: BTreeMap<String, (char, u32)>,
    /// Injected faults by run index.
    pub mover_fault: BTreeMap<usize, MoverFault>,
    pub runs: usize,
    /// IDs whose deletion a mover has confirmed.
    pub confirmed: BTreeSet<String>,
}

impl Model {
    pub fn add(&mut self, unique_id: &str, id: &str) {
        self.stores
            .entry(unique_id.to_owned())
            .or_default()
            .insert(id.to_owned());
    }

    pub fn has(&self, id: &str) -> bool {
        self.stores.values().any(|ids| ids.contains(id))
    }

    /// Starts a run and returns its injected fault, if any.
    pub fn begin(&mut self) -> Option<MoverFault> {
        self.runs += 1;
        self.mover_fault.get(&(self.runs - 1)).copied()
    }

    /// Executes the job spec of a delete Job.
    pub fn work(&mut self, job: &Value, mover_fault: Option<MoverFault>) -> MoverExit {
        let text = &job["spec"]["template"]["metadata"]["annotations"][JOB_SPEC_ANNOTATION];
        let document: MoverJobSpec = serde_json::from_str(text.as_str().unwrap()).unwrap();
        let Operation::DeleteBatch { members, kept, .. } = document.operation else {
            unreachable!("only deletions are modelled");
        };
        let unique_id = document.repository.unique_id.unwrap();
        let none = MoverExit {
            succeeded: false,
            message: String::new(),
        };
        let upto = match mover_fault {
            Some(MoverFault::Unreachable) => {
                let error = json!({ "class": "BackendUnreachable", "message": "no route" });
                let result = json!({ "batch": { "resultCodes": "" } });
                let message = json!({ "version": 1, "error": error, "result": result });
                return MoverExit {
                    succeeded: false,
                    message: message.to_string(),
                };
            }
            Some(MoverFault::NeverStarts) => return none,
            Some(MoverFault::KilledHalfWay) => members.len().div_ceil(2),
            Some(MoverFault::MessageLost) | None => members.len(),
        };
        let mut codes = String::new();
        // Like the real mover, prune only if all kept snapshots are in the same listing.
        let listed: Vec<String> = self
            .stores
            .get(unique_id.as_str())
            .into_iter()
            .flatten()
            .cloned()
            .collect();
        let is_listed = |id: &String| listed.iter().any(|known| short_id(known) == id);
        for member in members.iter().take(upto) {
            let justified = member.justified_by.is_none_or(|group| {
                kept.get(group as usize)
                    .is_some_and(|ids| ids.iter().all(is_listed))
            });
            codes.push(if justified {
                match self.delete(&unique_id, &member.snapshot_id) {
                    'A' if !member.seen_here => 'N',
                    code => code,
                }
            } else {
                'V'
            });
        }
        if mover_fault.is_some() {
            return none;
        }
        for (member, code) in members.iter().zip(codes.chars()) {
            if matches!(code, 'D' | 'A') {
                self.confirmed.insert(member.snapshot_id.to_string());
            }
        }
        let succeeded = codes.chars().all(|l| matches!(l, 'D' | 'A'));
        let mut message =
            json!({ "version": 1, "uniqueId": unique_id, "result": { "batch": { "resultCodes": codes } } });
        if !succeeded {
            message["error"] = json!({ "class": "OperationFailed", "message": "disk full" });
        }
        MoverExit {
            succeeded,
            message: message.to_string(),
        }
    }

    fn delete(&mut self, unique_id: &str, id: &str) -> char {
        if let Some((code, times)) = self.codes.get_mut(id)
            && *times > 0
        {
            *times -= 1;
            return *code;
        }
        let existed = self.stores.get_mut(unique_id).is_some_and(|ids| ids.remove(id));
        if existed { 'D' } else { 'A' }
    }
}
