//! What a mover of a Kopia repository keeps of it while it runs: how much, and on which volume.
//!
//! **Promises.** What the program may keep fits the volume, or the kubelet would end the pod for it.

use holdfast_api::mover::MoverCache;
use holdfast_core::quota::amount;
use holdfast_protocol::work::CacheSizes;
use serde_json::{Value, json};

/// Of a volume's size, this many hundredths are for what is kept: the program writes beside it before it replaces.
const FILLED: u64 = 90;
const MIB: u64 = 1024 * 1024;

/// How much is kept. As the program has it, twice the usual size is the most for a moment; less where the volume is smaller.
#[must_use]
pub fn sizes(cache: &MoverCache) -> CacheSizes {
    let default = CacheSizes::default();
    let usual = [
        cache.content_cache_size_mb.unwrap_or(default.contents[0]),
        cache.metadata_cache_size_mb.unwrap_or(default.metadata[0]),
    ]
    .map(u64::from);
    let whole = (2 * usual.iter().sum::<u64>()).max(1);
    let room = capacity(cache).map_or(whole, |bytes| (bytes / MIB * FILLED / 100).min(whole));
    let fitted = usual.map(|usual| {
        let most = (2 * usual * room / whole).max(1);
        [usual.min(most), most].map(|mib| u32::try_from(mib).unwrap_or(u32::MAX))
    });
    CacheSizes {
        contents: fitted[0],
        metadata: fitted[1],
    }
}

/// Bytes of `capacity`.
fn capacity(cache: &MoverCache) -> Option<u64> {
    let units = amount::units(cache.capacity.as_deref()?).ok()?;
    u64::try_from(units).ok()
}

/// The volume: the node's own disk, or a claim that is made for the pod and goes with it.
#[must_use]
pub fn volume(cache: &MoverCache) -> Value {
    let Some(class) = &cache.storage_class_name else {
        let mut directory = json!({});
        if let Some(capacity) = &cache.capacity {
            directory["sizeLimit"] = json!(capacity);
        }
        return json!({ "name": "cache", "emptyDir": directory });
    };
    let size = cache.capacity.clone().unwrap_or_else(|| {
        let sizes = sizes(cache);
        let most = u64::from(sizes.contents[1]) + u64::from(sizes.metadata[1]);
        format!("{}Mi", (most * 100).div_ceil(FILLED))
    });
    json!({ "name": "cache", "ephemeral": { "volumeClaimTemplate": { "spec": {
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": class,
        "resources": { "requests": { "storage": size } },
    } } } })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(cache: Value) -> MoverCache {
        serde_json::from_value(cache).unwrap()
    }

    #[test]
    fn what_is_kept_is_what_is_said_and_fits_the_volume() {
        for (said, contents, metadata) in [
            (json!({}), [128, 256], [512, 1024]),
            (json!({ "contentCacheSizeMb": 512 }), [512, 1024], [512, 1024]),
            (json!({ "metadataCacheSizeMb": 1024 }), [128, 256], [1024, 2048]),
            (json!({ "capacity": "100Gi" }), [128, 256], [512, 1024]),
            (json!({ "capacity": "1Gi" }), [128, 184], [512, 736]),
            (
                json!({ "capacity": "200Mi", "contentCacheSizeMb": 512 }),
                [90, 90],
                [90, 90],
            ),
            (json!({ "capacity": "1" }), [1, 1], [1, 1]),
        ] {
            let sizes = sizes(&read(said.clone()));
            assert_eq!((sizes.contents, sizes.metadata), (contents, metadata), "{said}");
        }
    }

    #[test]
    fn a_class_makes_a_claim_that_goes_with_the_pod() {
        assert_eq!(volume(&read(json!({})))["emptyDir"], json!({}));
        let limited = volume(&read(json!({ "capacity": "2Gi" })));
        assert_eq!(limited["emptyDir"], json!({ "sizeLimit": "2Gi" }));
        for (said, size) in [
            (json!({ "storageClassName": "fast" }), "1423Mi"),
            (json!({ "storageClassName": "fast", "capacity": "2Gi" }), "2Gi"),
        ] {
            let made = volume(&read(said));
            let claim = &made["ephemeral"]["volumeClaimTemplate"]["spec"];
            assert_eq!(claim["storageClassName"], "fast");
            assert_eq!(claim["resources"]["requests"]["storage"], size);
        }
    }
}
