//! Entry point of the `holdfast-mover` binary, which runs in Holdfast's Jobs.

fn main() -> std::process::ExitCode {
    holdfast_mover::main()
}
