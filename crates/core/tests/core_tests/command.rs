use holdfast_core::command::Command;

#[test]
fn namespace_and_comment_come_last() {
    let command = Command::new("restore")
        .comment("restores it")
        .namespace("shop")
        .arg("snapshot/a")
        .flag_if("--privileged", false)
        .options("--to", Some("copy"));
    assert_eq!(
        command.to_string(),
        "kubectl holdfast restore snapshot/a --to copy -n shop  # restores it"
    );
}

#[test]
fn values_cannot_add_flags_or_commands() {
    let command = Command::new("cat")
        .args(["--yes", "a'; $(id)\u{1b}"])
        .option("--at", "--yes")
        .comment("x\nid");
    assert_eq!(
        command.to_string(),
        r"kubectl holdfast cat --at=--yes -- --yes 'a'\''; $(id) '  # x id"
    );
}
