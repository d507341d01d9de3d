#!/bin/sh
# Builds target/debian/nilas_*.deb with cargo-deb, which gets any further arguments.
# With --prebuilt-debug first, packages the binaries in target/debug instead of compiling.
# With --query next, builds the optional package nilas-query instead.
set -eu
cd "$(dirname "$0")/../.."

profile=release nilas=target/release/nilas
if [ "${1-}" = --prebuilt-debug ]; then
    shift
    profile=dev nilas=target/debug/nilas
fi

if [ "${1-}" = --query ]; then
    shift
    if [ "$profile" = release ]; then
        profile=release-query
        cargo build --locked --profile "$profile" --package nilas-query
    fi
    exec cargo deb --package nilas-query --no-build --profile "$profile" "$@"
fi

[ "$profile" = dev ] || cargo build --locked --release --package nilas-engine --bin nilas-server --package nilas-tools --bin nilas
assets=target/debian-assets
rm -rf "$assets"
mkdir -p "$assets/man"
"$nilas" man "$assets/man"
for shell in bash zsh fish; do
    "$nilas" completions "$shell" >"$assets/nilas.$shell"
done
exec cargo deb --package nilas-engine --no-build --profile "$profile" "$@"
