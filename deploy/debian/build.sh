#!/bin/sh
# Builds target/debian/nilas_*.deb with cargo-deb, which gets any further arguments.
# With --prebuilt-debug first, packages the binaries in target/debug instead of compiling.
set -eu
cd "$(dirname "$0")/../.."

if [ "${1-}" = --prebuilt-debug ]; then
    shift
    profile=dev nilas=target/debug/nilas
else
    profile=release nilas=target/release/nilas
    cargo build --locked --release --package nilas-engine --bin nilas-server --package nilas-tools --bin nilas
fi

assets=target/debian-assets
rm -rf "$assets"
mkdir -p "$assets/man"
"$nilas" man "$assets/man"
for shell in bash zsh fish; do
    "$nilas" completions "$shell" >"$assets/nilas.$shell"
done
exec cargo deb --package nilas-engine --no-build --profile "$profile" "$@"
