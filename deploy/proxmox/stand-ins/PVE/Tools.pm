package PVE::Tools;

# Stands in for the part of Proxmox VE that the plugin uses, in check.sh.

use strict;
use warnings;

use base qw(Exporter);
our @EXPORT_OK = qw(file_get_contents file_set_contents run_command);

sub file_get_contents {
    my ($path) = @_;

    open(my $file, '<:raw', $path) or die "could not read $path: $!\n";
    local $/ = undef;
    return scalar <$file>;
}

sub file_set_contents {
    my ($path, $bytes) = @_;

    open(my $file, '>:raw', $path) or die "could not write $path: $!\n";
    print $file $bytes;
    close($file) or die "could not write $path: $!\n";
    return;
}

sub run_command {
    my ($command, %options) = @_;

    open(my $said, '-|', @$command) or die "could not run $command->[0]: $!\n";
    while (my $line = <$said>) {
        chomp $line;
        $options{outfunc}->($line);
    }
    close($said) or die "command '@$command' failed\n";
    return 0;
}

1;
