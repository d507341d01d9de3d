#!/bin/sh
# Builds target/debian/nilas_*.deb with cargo-deb, which gets any further arguments. ../packages.py builds all packages.
# With --prebuilt-debug or --staged first, packages the binaries in target/debug or target/staged instead of compiling.
# With --query or --platform next, builds the optional package nilas-query or nilas-platform instead.
set -eu
cd "$(dirname "$0")/../.."

profile=release nilas=target/release/nilas
case "${1-}" in
--prebuilt-debug) shift; profile=dev nilas=target/debug/nilas ;;
--staged) shift; profile=staged nilas=target/staged/nilas ;;
esac

if [ "${1-}" = --query ] || [ "${1-}" = --platform ]; then
    package=nilas-${1#--}
    shift
    if [ "$profile" = release ]; then
        [ "$package" != nilas-query ] || profile=release-query
        cargo build --locked --profile "$profile" --package "$package"
    fi
    exec cargo deb --package "$package" --no-build --profile "$profile" "$@"
fi

[ "$profile" != release ] || cargo build --locked --release --package nilas-engine --bin nilas-server --package nilas-tools --bin nilas
assets=target/debian-assets
rm -rf "$assets"
mkdir -p "$assets/man"
"$nilas" man "$assets/man"
for shell in bash zsh fish; do
    "$nilas" completions "$shell" >"$assets/nilas.$shell"
done
exec cargo deb --package nilas-engine --no-build --profile "$profile" "$@"
