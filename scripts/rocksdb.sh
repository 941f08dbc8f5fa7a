#!/usr/bin/env bash
# Compiles RocksDB once for all target folders of this machine; `make` builds with it, by ROCKSDB_LIB_DIR and ROCKSDB_STATIC.
#
#   scripts/rocksdb.sh            compiles it, unless it is there, and prints its folder
#   scripts/rocksdb.sh --where    prints the folder alone
#
# The crate librocksdb-sys compiles each of RocksDB's 340 sources by itself, and most of that time goes into the same headers again and again.
# This compiles the same sources, with the same definitions, in a few groups. RocksDB's own makefile tests that they can be compiled as one.
set -euo pipefail
cd "$(dirname "$0")/.."

cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
# -O2 is the default of RocksDB's own makefile.
flags=(-O2 -std=c++20 -fPIC -ffunction-sections -fdata-sections -fno-omit-frame-pointer -w)
defines=(-DNDEBUG -DLZ4 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
    -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
groups=12

# Another version or another way to compile it is another library.
version=$(grep -A 1 '^name = "librocksdb-sys"' Cargo.lock | sed -n 's/^version = "\(.*\)"/\1/p')
place=$cache/rocksdb/$version-$(uname -m)-$(echo "${flags[*]} ${defines[*]}" | cksum | cut -d ' ' -f 1)

# The linker searches this folder first, so the program gets the C++ library built in. RHEL 9's shared one is too old.
# Debian's archive calls arc4random, which glibc has only from 2.36. getentropy gives the same, so glibc 2.34 is enough.
static_cxx() {
    mkdir -p "$place"
    local part archive
    archive=$(clang++ -print-file-name=libstdc++.a)
    # Some distributions have only the shared library.
    [ -f "$archive" ] || return 0
    part=$(mktemp -d "$place/part.XXXXXX")
    cp "$archive" "$part"
    clang -O2 -fPIC -c -x c -o "$part/arc4random.o" - <<'C'
#include <stdlib.h>
#include <unistd.h>
unsigned arc4random(void) {
    unsigned number;
    if (getentropy(&number, sizeof number)) abort();
    return number;
}
C
    ar rs "$part/libstdc++.a" "$part/arc4random.o"
    mv "$part/libstdc++.a" "$place"
    rm -r "$part"
}
[ "${1:-}" = --where ] || [ -e "$place/libstdc++.a" ] || static_cxx

if [ "${1:-}" = --where ] || [ -e "$place/librocksdb.a" ]; then
    echo "$place"
    exit 0
fi

work=$place.part
mkdir -p "$work"
exec 9>"$work/.lock"
flock 9 # two builds at once: one compiles, the other waits
[ ! -e "$place/librocksdb.a" ] || { echo "$place"; exit 0; }

sources() { # crate
    cargo metadata --locked --format-version 1 | tr ',' '\n' | sed -n "s/^\"manifest_path\":\"\(.*\/$1-[0-9][^\/]*\)\/Cargo.toml\"\$/\1/p"
}
rocksdb=$(sources librocksdb-sys)
lz4=$(sources lz4-sys)/liblz4/lib
[ -e "$rocksdb/rocksdb_lib_sources.txt" ] && [ -e "$lz4/lz4.h" ] || { echo "rocksdb: its sources are not where they were" >&2; exit 1; }
echo "rocksdb: compiling $version (once)" >&2

# Neighbours share most of their headers, so groups are cut from the list as it is, by size.
(
    cd "$rocksdb"
    # build_version.cc is the crate's own, made when it was packed.
    grep -v '^ *util/build_version.cc' rocksdb_lib_sources.txt | sed 's/^ */rocksdb\//' | xargs wc -c | awk -v groups=$groups -v work="$work" '
        $2 != "total" { size[++count] = $1; name[count] = $2; total += $1 }
        END {
            for (i = 1; i <= count; i++) {
                printf "#include \"%s\"\n", name[i] >(work "/" groups "-" int(done * groups / total) ".cc")
                done += size[i]
            }
        }'
    cp build_version.cc "$work/version.cc"
)
# What an earlier run has compiled is kept.
compile() {
    [ -e "$1.o" ] || (cd "$rocksdb" && clang++ -c "${flags[@]}" "${defines[@]}" -include cstdint -I. -Irocksdb/include -Irocksdb -I"$lz4" "$1" -o "$1.o")
}
printf '%s\n' "$work"/*.cc | {
    while read -r file; do
        while [ "$(jobs -rp | wc -l)" -ge "$(nproc)" ]; do wait -n; done
        compile "$file" &
    done
    while [ -n "$(jobs -p)" ]; do wait -n; done
}
ar crs "$work/librocksdb.a" "$work"/*.o
mkdir -p "$place"
# Under its name only when it is whole.
mv "$work/librocksdb.a" "$place/librocksdb.a"
rm -rf "$work"
echo "$place"
