package PVE::Storage::Custom::TresorPlugin;

# Shows the recovery points of a Tresor cluster or home as backups in Proxmox VE. PVE::BackupProvider::Plugin::Tresor makes and restores them.
# docs/guides/proxmox.md tells how to install both.

use strict;
use warnings;

use JSON;
use POSIX qw(strftime);
use Time::Local qw(timegm);

use PVE::BackupProvider::Plugin::Tresor;
use PVE::Tools qw(file_get_contents file_set_contents run_command);

use base qw(PVE::Storage::Plugin);

# The first version of the interface that knows backup providers, and the newest that this file was compared with.
my ($api_first, $api_newest) = (11, 15);

# Proxmox replicates this directory to all its nodes.
our $shared = '/etc/pve/priv/tresor';

sub api {
    my $known = UNIVERSAL::can('PVE::Storage', 'APIVER');
    my $version = $known ? $known->() : $api_newest;
    return $version < $api_first ? $api_first : $version > $api_newest ? $api_newest : $version;
}

sub type { return 'tresor'; }

sub plugindata {
    return {
        content => [{ backup => 1 }, { backup => 1 }],
        features => { 'backup-provider' => 1 },
    };
}

sub properties {
    return {
        'tresor-home' => {
            description => "The folder of the Tresor home on each node.",
            type => 'string',
            format => 'pve-storage-path',
        },
        'tresor-cluster' => {
            description => "The name of a Tresor cluster to which each node's home has logged in.",
            type => 'string',
            pattern => '[A-Za-z][A-Za-z0-9-]+',
            optional => 1,
        },
        'tresor-scratch' => {
            description => "A folder for the mount points of restores.",
            type => 'string',
            format => 'pve-storage-path',
            optional => 1,
        },
        'tresor-policy' => {
            description => "The Tresor policy that says which backups to keep. It must have no schedule.",
            type => 'string',
            optional => 1,
        },
    };
}

sub options {
    return {
        'tresor-home' => { fixed => 1 },
        'tresor-cluster' => { optional => 1 },
        'tresor-scratch' => { optional => 1 },
        'tresor-policy' => { optional => 1 },
        shared => { optional => 1 },
        nodes => { optional => 1 },
        disable => { optional => 1 },
        content => { optional => 1 },
        'prune-backups' => { optional => 1 },
        'max-protected-backups' => { optional => 1 },
    };
}

# Proxmox's PATH lacks the directory into which `make install` puts the program.
our $local_bin = '/usr/local/bin';

sub program {
    return 'tresor' if grep { -x "$_/tresor" } split(/:/, $ENV{PATH} // '');
    return -x "$local_bin/tresor" ? "$local_bin/tresor" : 'tresor';
}

sub command {
    my ($scfg) = @_;

    my $cluster = $scfg->{'tresor-cluster'};
    return (program(), '--home', $scfg->{'tresor-home'}, $cluster ? ('--cluster', $cluster) : (), '--json');
}

sub shared_file {
    my ($name) = @_;

    mkdir($shared);
    return "$shared/$name";
}

# Runs tresor, and answers the one JSON value that it prints.
sub tresor {
    my ($scfg, @words) = @_;

    my $said = '';
    eval {
        run_command(
            [command($scfg), @words],
            outfunc => sub { $said .= shift },
            errfunc => sub { warn shift() . "\n" },
        );
    };
    if (my $failure = $@) {
        # Proxmox shows its user only this message, and not standard error.
        my $error = eval { decode_json($said)->{error} } or die $failure;
        die join('; ', grep { $_ } @{$error}{qw(message hint)}) . "\n";
    }
    # Proxmox runs in taint mode, and values from the answer become arguments of later commands.
    my ($trusted) = $said =~ m/(.*)/s;
    return decode_json($trusted);
}

# Without this check, the first backup would make a vault on the node's own disk.
sub require_vault {
    my ($scfg) = @_;

    return if @{ tresor($scfg, 'vault', 'list')->{vaults} };
    die "the Tresor home $scfg->{'tresor-home'} has no vault: run `tresor vault create` on this node\n";
}

# Names -------------------------------------------------------------------------------------------------------------------------
#
# A name never passes to another point. It has one of these forms:
#
#   vm-100/2026-03-01T02:30:00.123Z     The archive name: when Proxmox began the backup. Proxmox needs it before the point exists.
#   vm-100/2026-03-01T02:30:04Z         The point's time, for points whose archive name the home does not know.
#   vm-100/2026-03-01T02:30:04Z_POINT   The same with the point's id, if the machine has several points in that second.
#
# A point contains its archive name as the name of a marker disk. `point list` does not show disks, so the home also has a file with these names.

sub parse_volname {
    my ($class, $volname) = @_;

    if ($volname =~ m!^backup/(vm-([1-9]\d*)/\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{3}Z|Z|Z_[0-9a-f]{32}))\z!) {
        return ('backup', $1, $2, undef, undef, undef, 'tresor-vm');
    }
    die "'$volname' is not the name of a backup in Tresor\n";
}

sub seconds {
    my ($time) = @_;

    $time =~ m/(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)/ or die "'$time' is not a time\n";
    return timegm($6, $5, $4, $3, $2 - 1, $1);
}

sub name_at {
    my ($vmid, $seconds, $fraction) = @_;

    return "vm-$vmid/" . strftime('%Y-%m-%dT%H:%M:%S', gmtime($seconds)) . ($fraction // '') . 'Z';
}

sub marker_disk {
    my ($archive_name) = @_;

    return 'name-' . ($archive_name =~ s!^.*/|\D!!gr);
}

sub names_file {
    my ($scfg, $vmid) = @_;

    return shared_file("names-$scfg->{'tresor-cluster'}-$vmid.json") if $scfg->{'tresor-cluster'};
    return "$scfg->{'tresor-home'}/proxmox-names-$vmid.json";
}

# Archive names by point. A missing or damaged file loses nothing, because of the marker disks.
sub archive_names {
    my ($scfg, $vmid) = @_;

    return eval { decode_json(file_get_contents(names_file($scfg, $vmid), 64 << 20)) } // {};
}

# Proxmox locks a machine during its backup, so the file has one writer.
sub save_archive_name {
    my ($scfg, $vmid, $point, $name) = @_;

    my %names = map { $_->{point} => $_->{archive_name} } grep { $_->{archive_name} } points($scfg, $vmid);
    file_set_contents(names_file($scfg, $vmid), encode_json({ %names, $point => $name }));
    return;
}

# The points of one machine or of all, oldest first. Removed points are included, so that their names stay taken.
sub points {
    my ($scfg, $vmid) = @_;

    my (@points, %archive_names, %count);
    for my $listed (reverse @{ tresor($scfg, 'point', 'list', '--all', '--limit', 0)->{points} }) {
        my ($id) = $listed->{item} =~ m/^vm-([1-9]\d*)\z/ or next;
        next if defined($vmid) && $id != $vmid;
        my $time = seconds($listed->{time});
        push @points, {
            point => $listed->{point},
            vmid => int($id),
            time => $time,
            held => defined($listed->{held}),
            removed => defined($listed->{removed_at}),
            time_name => name_at($id, $time),
            archive_name => ($archive_names{$id} //= archive_names($scfg, $id))->{ $listed->{point} } // '',
        };
        $count{ $points[-1]->{time_name} }++;
    }
    for my $point (@points) {
        $point->{id_name} = "$point->{time_name}_$point->{point}";
        $point->{name} = $point->{archive_name} || $point->{ $count{ $point->{time_name} } > 1 ? 'id_name' : 'time_name' };
    }
    return sort { $a->{time} <=> $b->{time} } @points;
}

# Finds an archive name that the home does not know by its marker disk.
sub marked_points {
    my ($scfg, $name, @points) = @_;

    # Only the machine's next point can have it. Points from the name's own second may still belong to earlier backups.
    my $begun = seconds($name);
    my ($next) = grep { $_ > $begun } map { $_->{time} } @points;
    return grep {
        my %disks = disks($scfg, $_->{point});
        $disks{ marker_disk($name) };
    } grep { !$_->{archive_name} && !$_->{removed} && $_->{time} >= $begun && $_->{time} <= ($next // $begun) } @points;
}

# The one point that a name means.
sub point {
    my ($class, $scfg, $volname) = @_;

    my (undef, $name, $vmid) = $class->parse_volname($volname);
    my @points = points($scfg, $vmid);
    my @found = grep { $_->{archive_name} eq $name || $_->{time_name} eq $name || $_->{id_name} eq $name } @points;
    @found = marked_points($scfg, $name, @points) if !@found && $name =~ m/\./;
    die "several backups have the name '$name': take a name from the storage's list\n" if @found > 1;
    die "Tresor has no backup '$name'\n" if !@found || $found[0]->{removed};
    return $found[0];
}

# The names and sizes of a point's disks. The dry run writes nothing.
sub disks {
    my ($scfg, $point) = @_;

    my $plan = tresor($scfg, 'restore', $point, '--dry-run', '--to', "$scfg->{'tresor-home'}/");
    return map { $_->{name} => $_->{size} } @{ $plan->{disks} };
}

# The storage -------------------------------------------------------------------------------------------------------------------

sub new_backup_provider {
    my ($class, $scfg, $storeid, $log_function) = @_;

    return PVE::BackupProvider::Plugin::Tresor->new($class, $scfg, $storeid, $log_function);
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;

    my ($vtype, $name, $vmid) = $class->parse_volname($volname);
    # Nobody opens it: backups are read by the provider.
    return ("tresor://$name", $vmid, $vtype);
}

sub list_images { return []; }

sub list_volumes {
    my ($class, $storeid, $scfg, $vmid, $content_types) = @_;

    return [] if !grep { $_ eq 'backup' } @$content_types;
    my @volumes;
    for my $point (grep { !$_->{removed} } points($scfg, $vmid)) {
        push @volumes, {
            volid => "$storeid:backup/$point->{name}",
            format => 'tresor-vm',
            content => 'backup',
            subtype => 'qemu',
            vmid => $point->{vmid},
            ctime => $point->{time},
            # Points share their data, so none of them has a size of its own.
            size => 1,
            encrypted => 1,
            protected => $point->{held} ? 1 : 0,
        };
    }
    return \@volumes;
}

sub status {
    my ($class, $storeid, $scfg, $cache) = @_;

    # Proxmox polls all storages in one loop.
    local $ENV{TRESOR_CLUSTER_PATIENCE} = '2s';
    my $active = eval { require_vault($scfg); 1 };
    warn $@ if !$active;
    # The store has no size that Tresor knows.
    return (0, 0, 0, $active ? 1 : 0);
}

sub activate_storage { return 1; }
sub deactivate_storage { return 1; }
sub activate_volume { return 1; }
sub deactivate_volume { return 1; }

sub free_image {
    my ($class, $storeid, $scfg, $volname, $is_base) = @_;

    tresor($scfg, 'point', 'remove', $class->point($scfg, $volname)->{point});
    return;
}

# Proxmox calls this after each backup that has a keep rule, and counts an error as a failed backup.
sub prune_backups {
    my ($class, $scfg, $storeid, $keep, $vmid, $type, $dryrun, $log_function) = @_;

    $log_function //= sub { print "$_[1]\n" };
    $log_function->('info', "Tresor ignores the retention settings of Proxmox: the storage's option tresor-policy decides");
    return [];
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;

    return wantarray ? (1, 'tresor-vm', 1, undef) : 1;
}

sub get_volume_attribute {
    my ($class, $scfg, $storeid, $volname, $attribute) = @_;

    return $class->point($scfg, $volname)->{held} ? 1 : 0 if $attribute eq 'protected';
    return;
}

sub update_volume_attribute {
    my ($class, $scfg, $storeid, $volname, $attribute, $value) = @_;

    # Most jobs have a template for notes, and an error here would be a warning in each of their backups.
    return if $attribute eq 'notes';
    die "Tresor does not keep the attribute '$attribute'\n" if $attribute ne 'protected';
    my $point = $class->point($scfg, $volname);
    tresor($scfg, 'point', 'hold', $point->{point}, '--reason', 'protected in Proxmox VE') if $value && !$point->{held};
    tresor($scfg, 'point', 'release', $point->{point}) if !$value && $point->{held};
    return;
}

sub volume_has_feature { return; }
sub alloc_image { die "Tresor stores only backups\n"; }
sub clone_image { die "Tresor stores only backups\n"; }
sub create_base { die "Tresor stores only backups\n"; }

1;
