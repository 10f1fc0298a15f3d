//! The mover, for this package's tests. Cargo builds only a package's own programs for its tests.

fn main() -> std::process::ExitCode {
    holdfast_mover::main()
}
