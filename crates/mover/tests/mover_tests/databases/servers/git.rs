//! A Git repository with branches, in which `git gc` moves objects and branches to other files.

use super::load::{Database, Load, under_both_loads};
use super::processes::output;
use super::{Verdict, add_ballast, backup_command, bucket, paused_backup};
use crate::bucket::Bucket;
use crate::support::{Fixture, on_both_engines};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

under_both_loads!(Git: "slow", "slow, needs kopia");

on_both_engines! {
    |engine| &bucket(engine);
    gc_during_a_first_backup_loses_nothing: "slow", "slow, needs kopia";
}

/// The number of commits between two new branches.
const BRANCH_PERIOD: u64 = 7;

/// The path of a work tree.
struct Git(PathBuf);

impl Git {
    fn run(&self, arguments: &str) -> Result<String, String> {
        let mut command = Command::new("git");
        command.current_dir(&self.0).args(arguments.split(' '));
        command.env("GIT_DIR", ".git");
        command.envs(["GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM"].map(|name| (name, "/dev/null")));
        output(&mut command)
    }

    fn run_all(&self, commands: &[&str]) {
        for arguments in commands {
            self.run(arguments).unwrap();
        }
    }
}

impl Database for Git {
    const PERIOD: u64 = 25;

    fn create(fixture: &Fixture, _: Load) -> Self {
        let git = Self(fixture.path("source"));
        git.run_all(&[
            "init",
            "config user.name Tester",
            "config user.email tester@example.org",
            "config maintenance.auto false",
        ]);
        git
    }

    fn commit(&mut self, number: u64) {
        fs::write(self.0.join(format!("file-{}", number % 60)), number.to_string()).unwrap();
        self.run_all(&["add .", "commit --message=Change"]);
        if number.is_multiple_of(BRANCH_PERIOD) {
            self.run_all(&[&format!("branch at-{number}")]);
        }
    }

    fn reorganize(&mut self) {
        self.run_all(&["gc"]);
    }

    fn check(fixture: &Fixture) -> Verdict {
        let git = Self(fixture.path("target"));
        git.run("fsck --full --no-dangling")?;
        let commits: u64 = git.run("rev-list --count HEAD")?.parse().unwrap();

        // The branch of the last commit may not exist yet.
        let branches = git.run("branch --list at-*")?.lines().count() as u64;
        if branches < (commits - 1) / BRANCH_PERIOD {
            return Err(format!("it has {branches} branches after {commits} commits"));
        }
        Ok(commits)
    }
}

fn gc_during_a_first_backup_loses_nothing(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let mut git = Git::create(fixture, Load::Ordinary);
    git.run_all(&["config core.compression 0", "config pack.window 0"]);
    add_ballast(fixture, "source");
    git.commit(1);
    git.run_all(&["rm ballast-*"]);
    (2..=10).for_each(|number| git.commit(number));

    let backup = paused_backup(bucket, backup_command(bucket, "first"), || {
        git.reorganize();
        10
    });

    assert!(backup.is_good(), "{}", backup.log);
    backup.restore(fixture);
    backup.assert_sound(Git::check(fixture));
}
