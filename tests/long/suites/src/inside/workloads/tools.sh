#!/bin/bash
# The workloads that run in containers, which have no network.
#
#   tools.sh prepare NAME RELEASE   writes the project and its packages to /app/NAME, which becomes part of the image
#   tools.sh run NAME               works in /app/NAME, and prints the results
#   tools.sh linked NAME            does the same in a copy that consists of hard links
#   tools.sh list DIRECTORY...      prints the files of a built image
#
# A workload has the functions prepare_NAME and run_NAME. It leaves its results in /out, and its cache on the volume /cache.
# The releases differ only in $mark, so files keep their sizes. All files of an image have the same modification time.
set -euo pipefail
export HOME=/tmp LC_ALL=C SOURCE_DATE_EPOCH=1750000000
export npm_config_offline=true npm_config_update_notifier=false npm_config_audit=false npm_config_cache=/cache/npm
export PIP_NO_INDEX=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_CACHE_DIR=/cache/pip
export UV_OFFLINE=1 UV_PYTHON=/usr/bin/python3 UV_CACHE_DIR=/cache/uv

# put FILE LINE...
put() {
    mkdir -p "$(dirname "$1")"
    printf '%s\n' "${@:2}" >"$1"
}

# modules DIRECTORY EXTENSION writes small files of one size, which get neighbouring inode numbers.
modules() {
    mkdir -p "$1"
    for number in {10..49}; do echo "value = '$mark $1 $number'" >"$1/m$number.$2"; done
}

prepare_npm() {
    modules package js
    put package/package.json '{"name": "dep", "version": "1.0.0"}'
    tar -cf dep.tar package
    modules lib js
    put package.json '{"name": "app", "version": "1.0.0", "files": ["lib"], "dependencies": {"dep": "file:dep.tar"}}'
}
run_npm() {
    npm install
    npm pack
    tar -xf app-1.0.0.tgz -C /out
    cp -r node_modules/dep /out
}

prepare_pnpm() {
    prepare_npm
    pnpm install --store-dir store
    rm -r node_modules
}
run_pnpm() {
    # pnpm links to the files of the store in the image, and copies those of the store on the volume.
    pnpm install --frozen-lockfile --store-dir store
    (cd node_modules/dep && npm pack --pack-destination /tmp)
    tar -xf /tmp/dep-1.0.0.tgz -C /out --one-top-level=linked
    rm -r node_modules
    pnpm install --frozen-lockfile --store-dir /cache/pnpm
    cp -rL node_modules/dep /out
    pnpm pack
    tar -xf app-1.0.0.tgz -C /out
}

wheel=dep-1-py3-none-any.whl
prepare_pip() {
    modules dep py
    put dep-1.dist-info/METADATA 'Metadata-Version: 2.1' 'Name: dep' 'Version: 1'
    put dep-1.dist-info/WHEEL 'Wheel-Version: 1.0' 'Root-Is-Purelib: true' 'Tag: py3-none-any'
    printf '%s,,\n' dep/* dep-1.dist-info/{METADATA,WHEEL,RECORD} >dep-1.dist-info/RECORD
    python3 -c 'import sys, zipfile
with zipfile.ZipFile(sys.argv[1], "w") as wheel:
    for name in sys.argv[2:]: wheel.write(name)' $wheel dep/* dep-1.dist-info/*
    rm -r dep dep-1.dist-info
    modules src/app py
    put src/app/__init__.py
    put pyproject.toml '[project]' 'name = "app"' 'version = "1"'
}
run_pip() {
    python3 -m pip install --no-build-isolation --no-compile --target /tmp/site $wheel .
    cp -r /tmp/site/{app,dep} /out
}

prepare_uv() {
    prepare_pip
    printf '%s\n' '[build-system]' 'requires = ["uv_build"]' 'build-backend = "uv_build"' >>pyproject.toml
    uv pip install --target site $wheel
}
run_uv() {
    uv build --out-dir /tmp/dist
    tar -xf /tmp/dist/app-1.tar.gz -C /out
    uv pip install --reinstall --target site /tmp/dist/*.whl
    cp -r site/{app,dep} /out
    uv pip install --target /tmp/site .
    cp -r /tmp/site/app /out/direct
}

# uv finds a local wheel in its cache by path and ctime.
prepare_uv_local() { prepare_uv; }
run_uv_local() {
    uv pip install --target /tmp/site $wheel
    cp -r /tmp/site/dep /out
}

prepare_dpkg() {
    modules package/opt/app txt
    ln package/opt/app/{m10.txt,hard}
    ln -s m11.txt package/opt/app/soft
    put package/opt/app/old/file obsolete
    put package/DEBIAN/control 'Package: app' 'Version: 1' 'Architecture: all' 'Maintainer: none' 'Description: none'
    dpkg-deb -Znone --build package app.deb
    mkdir -p root/var/lib/dpkg
    dpkg --root="$PWD/root" --install app.deb
}
run_dpkg() {
    rm -r package/opt/app/old
    sed -i 's/Version: 1/Version: 2/' package/DEBIAN/control
    dpkg-deb -Znone --build package /tmp/app.deb
    dpkg --root="$PWD/root" --install /tmp/app.deb
    dpkg --root="$PWD/root" --verify >/out/verified
    cp -a root/opt /out
    dpkg-deb --extract app.deb /out/old
}

prepare_cargo() {
    put vendor/dep/Cargo.toml '[package]' 'name = "dep"' 'version = "1.0.0"' 'edition = "2021"'
    put vendor/dep/.cargo-checksum.json '{"files": {}}'
    put vendor/dep/src/lib.rs "pub const MARK: &str = \"$mark\";"
    put .cargo/config.toml 'source.crates-io.replace-with = "image"' 'source.image.directory = "vendor"'
    put Cargo.toml '[package]' 'name = "app"' 'version = "1.0.0"' 'edition = "2021"' '[dependencies]' 'dep = "1"'
    put src/main.rs "fn main() { println!(\"$mark {}\", dep::MARK) }"
    modules assets txt
}
run_cargo() {
    export CARGO_NET_OFFLINE=true CARGO_TARGET_DIR=/cache/target RUSTFLAGS=-Clinker=gcc
    cargo install --debug --path . --root /tmp
    /tmp/bin/app >/out/printed
    cargo package --no-verify
    tar -xf /cache/target/package/app-1.0.0.crate -C /out
}

prepare_go() {
    put dep/go.mod 'module example.com/dep' 'go 1.19'
    put dep/dep.go 'package dep' "const Mark = \"$mark-dep\""
    modules dep txt
    put go.mod 'module app' 'go 1.19' 'require example.com/dep v1.0.0' 'replace example.com/dep => ./dep'
    # A library without standard packages spares each new cache the compilation of Go's runtime.
    put app.go 'package app' 'import "example.com/dep"' "func Mark() string { return \"$mark-app\" + dep.Mark }"
}
run_go() {
    export GOCACHE=/cache/go GOPROXY=off GOTOOLCHAIN=local
    go build -trimpath -o /out/app.a
    go mod vendor -o /out/vendor
}

prepare_make() {
    # For `#pragma once`, the compiler has to tell apart headers of the same size and time.
    for name in a b; do put $name.h '#pragma once' "#define ${name^} \"$mark $name\""; done
    put app.c '#include "a.h"' '#include "b.h"' 'int puts(const char *);' 'int main(void) { return puts(A B) < 0; }'
    put Makefile "\$(O)/app: \$(O)/app.o ; gcc -o \$@ \$<" "\$(O)/app.o: app.c a.h b.h ; \$(CC) -c -o \$@ \$<"
}
run_make() {
    make CC=gcc O=/cache >/out/commands
    /cache/app >/out/printed
}

prepare_ccache() { prepare_make; }
run_ccache() {
    CCACHE_DIR=/cache/ccache CCACHE_TEMPDIR=/cache/tmp CCACHE_INODECACHE=1 make CC='ccache gcc' O=.
    ./app >/out/printed
}

# With this setting, ccache recognises a header by size, mtime and ctime.
prepare_ccache_stat() { prepare_make; }
run_ccache_stat() { CCACHE_SLOPPINESS=file_stat_matches run_ccache; }

prepare_git() { modules settings txt; }
run_git() {
    export GIT_DIR=/cache/git GIT_WORK_TREE=$PWD
    git init
    git status --short >/out/status
    git add --all
    git -c user.name=test -c user.email=test@example.com commit --allow-empty --message release
    git archive HEAD | tar -x -C /out
}

# restic skips a file whose size, times and inode number are those of the last backup, and one on another device.
prepare_restic() { modules data txt; }
run_restic() {
    export RESTIC_REPOSITORY=/cache/restic RESTIC_PASSWORD=test
    [ -d $RESTIC_REPOSITORY ] || restic --no-cache init
    restic --no-cache backup --host app --one-file-system data
    restic --no-cache restore latest --target /out
}

# cpio's default format keeps 16 bits of an inode number. The second archive has files of two layers.
prepare_cpio() {
    modules data txt
    for file in data/*; do ln "$file" "$file.link"; done
}
run_cpio() {
    find data | sort | cpio -o | cpio -id -D /out
    find "$PWD/data" /repo | sort | cpio -o | cpio -id --no-absolute-filenames -D /out/layers
}

# A clean-up job stays on one device.
prepare_clean_up() {
    for directory in keep old; do modules $directory txt; done
    modules keep/logs log
}
run_clean_up() {
    du --one-file-system --inodes . | sort >/out/counted
    find . -xdev -name '*.log' -delete
    rm -r --one-file-system old
    cp -r --one-file-system . /out/left
}

# A duplicate finder keeps inode numbers in SQLite, whose integers have a sign.
prepare_sqlite() { prepare_cpio; }
run_sqlite() {
    find "$PWD/data" /repo/README /etc/passwd -type f -printf '%i,%p\n' | sort -t , -k 2 >/tmp/files
    sqlite3 -csv :memory: 'create table files (inode integer, path text)' '.import /tmp/files files' \
        'select min(path) as first from files group by inode order by first' | xargs cat >/out/distinct
}

entries() {
    tar --create --sort=name --mtime=@0 --absolute-names "$@" | tar --list --verbose --numeric-owner --absolute-names
}

# Prints contents, attributes and hard links, but no times.
list() {
    find "$@" -type f -exec sha256sum {} + | sort -k 2
    entries --hard-dereference "$@"
    entries "$@" | sed -n 's|^h[^:]*:00 |hard link |p'
    find "$@" -print0 | sort -z | xargs -0 getfattr --absolute-names --no-dereference --dump --match=-
}

case $1 in
prepare)
    mark=release-$3
    mkdir "/app/$2"
    cd "/app/$2"
    "prepare_$2"
    ;;
run | linked)
    cd "/app/$2"
    if [ "$1" = linked ]; then
        cp -al . /linked
        cd /linked
    fi
    mkdir /out
    "run_$2" >&2
    # This fails if the workload has produced nothing from the image's files.
    grep -rhao 'release-[12]' /out | sort -u
    list /out
    ;;
list) list "${@:2}" ;;
esac
