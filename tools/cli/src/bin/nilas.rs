//! `nilas`, the command line for operators. See `nilas_tools::cli`.

fn main() -> std::process::ExitCode {
    nilas_tools::cli::main()
}
