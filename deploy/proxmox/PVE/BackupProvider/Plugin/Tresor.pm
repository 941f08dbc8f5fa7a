package PVE::BackupProvider::Plugin::Tresor;

# Backs up and restores machines of Proxmox VE with Tresor. Proxmox freezes the guest, and shows its disks as they were at that moment. Each becomes
# a disk of a recovery point, with the machine's settings beside them.

use strict;
use warnings;

use File::Path qw(remove_tree);
use File::Temp qw(tempdir);
use Time::HiRes qw(gettimeofday);

use PVE::Tools qw(file_get_contents file_set_contents);

use base qw(PVE::BackupProvider::Plugin::Base);

# Disks of a point that are files with settings.
my ($guest, $firewall) = ('settings', 'firewall');

sub new {
    my ($class, $storage_plugin, $scfg, $storeid, $log_function) = @_;

    return bless {
        plugin => $storage_plugin,
        scfg => $scfg,
        log => $log_function,
    }, $class;
}

sub provider_name { return 'Tresor'; }

sub tresor {
    my ($self, @words) = @_;

    return PVE::Storage::Custom::TresorPlugin::tresor($self->{scfg}, @words);
}

sub file {
    my ($self, $name) = @_;

    $self->{scratch} //= tempdir('tresor-XXXXXXXX', DIR => $self->{scfg}->{'tresor-scratch'} // '/var/tmp');
    return "$self->{scratch}/$name";
}

sub write_file {
    my ($self, $name, $text) = @_;

    my $path = $self->file($name);
    file_set_contents($path, $text);
    return $path;
}

sub clean_up {
    my ($self) = @_;

    remove_tree(delete($self->{scratch})) if $self->{scratch};
    return;
}

# Backups -----------------------------------------------------------------------------------------------------------------------

sub job_init {
    my ($self, $start_time) = @_;

    # Whatever is wrong with the home shows before a guest is touched.
    PVE::Storage::Custom::TresorPlugin::require_vault($self->{scfg});
    return;
}

sub job_cleanup { return; }

sub backup_init {
    my ($self, $vmid, $vmtype, $start_time) = @_;

    ($self->{item}) = grep { $_->{item} eq "vm-$vmid" } @{ $self->tresor('item', 'list', '--limit', 0)->{items} };
    $self->{policy} = $self->{scfg}->{'tresor-policy'} // ($self->{item} // {})->{policy};
    if (defined($self->{policy}) && $self->tresor('policy', 'show', $self->{policy})->{schedule}) {
        die "the Tresor policy '$self->{policy}' has a schedule, but only Proxmox can start these backups: use a policy without one\n";
    }

    # Two backups can have the same $start_time, because it counts whole seconds.
    my ($seconds, $microseconds) = gettimeofday();
    $self->{name} = PVE::Storage::Custom::TresorPlugin::name_at($vmid, $seconds, sprintf('.%03d', $microseconds / 1000));
    return { 'archive-name' => $self->{name} };
}

sub backup_get_mechanism {
    my ($self, $vmid, $vmtype) = @_;

    die "Tresor backs up machines, and no containers\n" if $vmtype ne 'qemu';
    return 'file-handle';
}

# All data is read each time. Only what changed is stored.
sub backup_vm_query_incremental { return; }

# Only a host's limit slows down reading. Proxmox runs one backup at a time on a node, so each backup sets its own or removes the last one.
sub limit_reading {
    my ($self, $rate) = @_;

    my $host = $self->tresor('worker', 'list')->{workers}->[0]->{host};
    if ($rate) {
        $self->tresor('limit', 'set', 'host', $host, '--upload', "${rate}B/s");
    } elsif (grep { $_->{kind} eq 'host' && $_->{name} eq $host } @{ $self->tresor('limit', 'list')->{limits} }) {
        $self->tresor('limit', 'remove', 'host', $host);
    }
    return;
}

# The paths of the disks differ in each backup. An item with a policy accepts new paths only when it is protected again.
sub protect {
    my ($self, $item, @source) = @_;

    my $known = $self->{item} // {};
    my @labels = map { ('--label', "$_=$known->{labels}->{$_}") } keys %{ $known->{labels} // {} };
    $self->tresor('item', 'unprotect', $item, '--yes') if $known->{protected};
    $self->tresor('item', 'protect', $item, @source, '--policy', $self->{policy}, @labels);
    return;
}

sub backup_vm {
    my ($self, $vmid, $guest_config, $volumes, $info) = @_;

    my %disks = ($guest => $self->write_file($guest, $guest_config));
    $disks{ PVE::Storage::Custom::TresorPlugin::marker_disk($self->{name}) } = $self->write_file('name', "$self->{name}\n");
    if (defined(my $rules = $info->{'firewall-config'})) {
        $disks{$firewall} = $self->write_file($firewall, $rules) if length($rules);
    }
    for my $device (keys %$volumes) {
        # Tresor opens what this process has open: nobody else can name it.
        $disks{$device} = "/proc/$$/fd/" . fileno($volumes->{$device}->{'file-handle'});
    }
    my $item = "vm-$vmid";
    my @source = ((map { "$_=$disks{$_}" } sort keys %disks), '--source-format', 'raw');
    if (defined($self->{policy})) {
        $self->protect($item, @source);
    } else {
        $self->{log}->('info', "backups of this machine never expire, because the storage has no tresor-policy");
    }
    my $rate = $info->{'bandwidth-limit'};
    $self->limit_reading($rate);
    my $made = $self->tresor('backup', @source, '--item', $item, $rate ? ('--limit-upload', "${rate}B/s") : ());
    PVE::Storage::Custom::TresorPlugin::save_archive_name($self->{scfg}, $vmid, $made->{point}, $self->{name});
    $self->{stored} = $made->{bytes_stored};
    $self->{log}->('info', "Tresor made point $made->{point} and stored $made->{bytes_stored} bytes");
    return;
}

sub backup_cleanup {
    my ($self, $vmid, $vmtype, $success, $info) = @_;

    $self->clean_up();
    return $success ? { stats => { 'archive-size' => delete($self->{stored}) // 0 } } : {};
}

sub backup_handle_log_file { return; }

# Restores ----------------------------------------------------------------------------------------------------------------------

# Looks a name up once, so that all parts of a restore come from one point.
sub point {
    my ($self, $volname) = @_;

    return $self->{points}->{$volname} //= $self->{plugin}->point($self->{scfg}, $volname)->{point};
}

# Restores one disk of a backup into a file.
sub restore_disk {
    my ($self, $volname, $disk) = @_;

    my $point = $self->point($volname);
    my $path = $self->file("$disk.raw");
    $self->tresor('restore', $point, '--disk', $disk, '--to', $path, '--format', 'raw', '--overwrite');
    return $path;
}

# The names and sizes of a backup's disks.
sub disks {
    my ($self, $volname) = @_;

    return PVE::Storage::Custom::TresorPlugin::disks($self->{scfg}, $self->point($volname));
}

sub settings {
    my ($self, $volname, $disk) = @_;

    my $text = eval { file_get_contents($self->restore_disk($volname, $disk)) };
    my $error = $@;
    $self->clean_up();
    die $error if $error;
    return $text;
}

sub restore_get_mechanism { return ('qemu-img', 'qemu'); }

sub archive_get_guest_config {
    my ($self, $volname) = @_;

    return $self->settings($volname, $guest);
}

sub archive_get_firewall_config {
    my ($self, $volname) = @_;

    my %disks = $self->disks($volname);
    return $disks{$firewall} ? $self->settings($volname, $firewall) : undef;
}

sub restore_vm_init {
    my ($self, $volname) = @_;

    my %disks = $self->disks($volname);
    return { map { $_ => { size => $disks{$_} } } grep { !m/^(?:$guest|$firewall|name-\d+)\z/ } keys %disks };
}

sub restore_vm_cleanup {
    my ($self, $volname) = @_;

    return $self->clean_up();
}

sub restore_vm_volume_init {
    my ($self, $volname, $device, $info) = @_;

    return { 'qemu-img-path' => $self->restore_disk($volname, $device) };
}

sub restore_vm_volume_cleanup {
    my ($self, $volname, $device, $info) = @_;

    unlink($self->file("$device.raw"));
    return;
}

1;
