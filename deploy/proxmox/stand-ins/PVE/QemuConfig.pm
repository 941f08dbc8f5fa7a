package PVE::QemuConfig;

# Stands in for the class of Proxmox VE in the tests.

use strict;
use warnings;

our %config;

sub load_config { return \%config; }

1;
