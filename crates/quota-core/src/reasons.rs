//! Condition reasons of BackupStores, with their explanations.

holdfast_core::reasons! {
    /// Condition reason of a BackupStore.
    StoreReason {
        Listed: "The last listing of the BackupStore's bucket completed and its results are recorded.",
        QuotaReleaseHeld: "The last bucket listing completed, but it would free a large amount of quota, which \
            needs an administrator's approval.",
        Suspended: "`spec.suspend` is set, so the BackupStore's bucket is not listed.",
        BadSpec: "The BackupStore's spec is invalid; the condition message has the error.",
        SecretUnusable: "The Secret with the credentials or certificates is missing, cannot be read or lacks a required key.",
        ListingFailed: "Listing the BackupStore's bucket failed, and the partial results were discarded. \
            The operator retries.",
    }
}
