//! The output, prompts and progress displays that several commands share.

pub mod backup;
pub mod choose;
pub mod findings;
pub mod help;
pub mod interrupt;
pub mod namespaces;
pub mod output;
pub mod progress;
pub mod prompt;
pub mod quota;
pub mod restore_check;
pub mod restore_test;
pub mod review;
pub mod scan;
pub mod spinner;
pub mod style;
pub mod submit;
pub mod transcript;
pub mod wrap;
