#!/usr/bin/env bash
# Fails if a program needs more than glibc 2.34 and libgcc, which RHEL 9 and Ubuntu 22.04 have.
#
#   deploy/check-libraries.sh BINARY
set -euo pipefail

needs=$(objdump --private-headers "$1")
others=$(awk '$1 == "NEEDED" && $2 !~ /^(libc|libm|libgcc_s)\.so|^ld-linux/ { print $2 }' <<<"$needs")
[ -z "$others" ] || { echo "$1 needs $others; build it with make" >&2; exit 1; }
newest=$({ echo GLIBC_2.34; grep -o 'GLIBC_[0-9.]*[0-9]' <<<"$needs"; } | sort -V | tail -n 1)
[ "$newest" = GLIBC_2.34 ] || { echo "$1 needs $newest; build releases on Debian 12" >&2; exit 1; }
