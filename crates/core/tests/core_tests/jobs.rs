//! Tests the names of Jobs.

use holdfast_core::jobs::job_name;

#[test]
fn a_job_name_is_stable_and_at_most_63_long() {
    let long = "a".repeat(200);
    assert!(job_name(&long).len() <= 63);
    assert_ne!(job_name(&long), job_name(&"a".repeat(201)));
    assert_eq!(job_name("short"), "short");
}
