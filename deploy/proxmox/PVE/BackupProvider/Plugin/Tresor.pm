package PVE::BackupProvider::Plugin::Tresor;

# Backs up and restores machines of Proxmox VE with Tresor. Proxmox freezes the guest, and shows its disks as they were at that moment. Each becomes
# a disk of a recovery point, with the machine's settings beside them.

use strict;
use warnings;

use File::Path qw(make_path remove_tree);
use File::Temp qw(tempdir);
use JSON;
use POSIX qw(WNOHANG);
use Time::HiRes qw(gettimeofday sleep);

use PVE::Tools qw(file_get_contents file_set_contents run_command);

use base qw(PVE::BackupProvider::Plugin::Base);

# Disks of a point that are files with settings.
my ($guest, $firewall) = ('settings', 'firewall');

our ($offers, $processes) = ('/run/tresor/offers', '/run/qemu-server');

sub new {
    my ($class, $storage_plugin, $scfg, $storeid, $log_function) = @_;

    return bless {
        plugin => $storage_plugin,
        scfg => $scfg,
        storeid => $storeid,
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

    $self->{scratch} //= tempdir('tresor-XXXXXXXX', DIR => $self->{scfg}->{'tresor-scratch'} // '/run');
    return "$self->{scratch}/$name";
}

sub clean_up {
    my ($self) = @_;

    if (my $mount = delete($self->{mount})) {
        eval { run_command(['umount', '--lazy', $mount]) } // warn $@;
    }
    for my $child (reverse @{ delete($self->{children}) // [] }) {
        kill('TERM', $child->{pid}) if !waitpid($child->{pid}, WNOHANG);
        close($child->{output});
    }
    remove_tree($_) for grep { defined } delete(@$self{qw(scratch offer)});
    $self->tresor('job', 'cancel', delete($self->{job})) if $self->{job};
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
    return 'nbd';
}

# ◆ A bitmap does not say since when it counts. So a note, which all nodes share, names the point and the disks of the last backup.
sub note_file {
    my ($self, $vmid) = @_;

    return PVE::Storage::Custom::TresorPlugin::shared_file("bitmap-$self->{storeid}-$vmid.json");
}

# ◆ A rollback to a snapshot with RAM brings back an old bitmap. It changes the vmgenid, and starts another QEMU.
sub generation {
    my ($vmid, $config) = @_;

    return $config->{vmgenid} || eval {
        my ($pid) = file_get_contents("$processes/$vmid.pid") =~ m/(\d+)/ or die;
        my @status = split(' ', file_get_contents("/proc/$pid/stat") =~ s/.*\)//sr);
        "$pid $status[19] " . file_get_contents('/proc/sys/kernel/random/boot_id');
    };
}

sub backup_vm_query_incremental {
    my ($self, $vmid, $volumes) = @_;

    require PVE::QemuConfig;
    my $config = PVE::QemuConfig->load_config($vmid);
    my $parent = $self->{item} && $self->{item}->{protected} && $self->tresor('item', 'show', "vm-$vmid")->{changes_since};
    my $note = eval { decode_json(file_get_contents($self->note_file($vmid))) };
    # ◆ Only a successful backup writes the note again, so any failure causes a full read.
    unlink($self->note_file($vmid)) or $!{ENOENT} or die "could not remove the note of the last backup: $!\n";
    my $generation = generation($vmid, $config);
    my $is_valid = $note && $parent && $generation && $note->{point} eq $parent && ($note->{generation} // '') eq $generation;
    $self->{note} = { generation => $generation };
    my %modes;
    for my $device (keys %$volumes) {
        my ($volume) = split(/,/, $config->{ $device =~ s/^drive-|-backup\z//gr } // $device);
        my $identity = $self->{note}->{disks}->{$device} = "$volume $volumes->{$device}->{size}";
        $modes{$device} = $is_valid && ($note->{disks}->{$device} // '') eq $identity ? 'use' : 'new';
    }
    $self->{parent} = $is_valid ? $parent : '';
    return \%modes;
}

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

# Writes an offer, as docs/reference/providers.md describes it, and returns its name.
sub offer {
    my ($self, $vmid, $volumes, %files) = @_;

    my $name = "proxmox-$vmid";
    my $folder = $self->{offer} = "$offers/$name";
    my (undef, undef, $user, $group) = getpwnam($self->{scfg}->{'tresor-cluster'} && getpwnam('tresor') ? 'tresor' : 'root');
    remove_tree($folder);
    make_path($offers, { chmod => 0755 });
    mkdir($folder, 0750) && chown(0, $group, $folder) or die "could not make $folder: $!\n";
    my @disks;
    for my $device (sort keys %$volumes) {
        my $volume = $volumes->{$device};
        # Only root reaches the socket's own directory.
        link($volume->{'nbd-path'}, "$folder/$device") && chown($user, $group, "$folder/$device") or die "could not link the NBD socket: $!\n";
        # ◆ With a reused bitmap, QEMU refuses to read clean ranges. ◆ Holes are read too, because QEMU's map of RBD images can be wrong.
        my %changes = $volume->{'bitmap-mode'} eq 'reuse'
            ? (changes => { since => $self->{parent}, bitmap => $volume->{'bitmap-name'} }, only_changes => JSON::true)
            : (changes => { unknown => 'Proxmox has begun a new bitmap' });
        my %access = (size => int($volume->{size}), nbd => { socket => $device, export => $device });
        push @disks, { name => $device, identity => $self->{note}->{disks}->{$device}, %access, %changes };
    }
    for my $file (grep { length($files{$_}) } sort keys %files) {
        file_set_contents("$folder/$file", $files{$file});
        push @disks, { name => $file, identity => $file, size => -s "$folder/$file", file => { path => $file, format => 'raw' } };
    }
    my $reason = 'Proxmox does not say whether it froze the guest';
    file_set_contents("$folder/offer.json", encode_json({ one_moment => JSON::true, reason => $reason, disks => \@disks }));
    return $name;
}

sub backup_vm {
    my ($self, $vmid, $guest_config, $volumes, $info) = @_;

    my $marker = PVE::Storage::Custom::TresorPlugin::marker_disk($self->{name});
    my $offer = $self->offer($vmid, $volumes, $guest => $guest_config, $firewall => $info->{'firewall-config'}, $marker => "$self->{name}\n");
    my ($item, $known, $policy) = ("vm-$vmid", $self->{item} // {}, $self->{policy});
    $self->{log}->('info', "backups of this machine never expire, because the storage has no tresor-policy") if !$policy;
    # This also converts the items of the plugin's first release.
    if ($known->{protected} ? !$known->{machine} || ($known->{policy} // '') ne ($policy // '') : $policy) {
        $self->tresor('item', 'protect', $item, '--offered', '--also', $policy ? ('--policy', $policy) : ());
    }
    my $rate = $info->{'bandwidth-limit'};
    $self->limit_reading($rate) if !$self->{scfg}->{'tresor-cluster'};
    my $made = eval { $self->tresor('backup', '--item', $item, '--offer', $offer, $rate ? ('--limit-upload', "${rate}B/s") : ()) };
    if (my $error = $@) {
        # ◆ QEMU has crashed when its NBD server was stopped with a client connected. The worker disconnects within this time.
        sleep(4);
        die $error;
    }
    # ◆ Proxmox clears the bitmap when this method returns, so an error here must fail the backup.
    file_set_contents($self->note_file($vmid), encode_json({ %{ $self->{note} }, point => $made->{point} }));
    PVE::Storage::Custom::TresorPlugin::save_archive_name($self->{scfg}, $vmid, $made->{point}, $self->{name});
    $self->{stored} = $made->{bytes_stored};
    $self->{log}->('info', "Tresor made point $made->{point}, read $made->{bytes_read} bytes and stored $made->{bytes_stored} bytes");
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

# Starts a process that runs until `clean_up`.
sub start {
    my ($self, @command) = @_;

    my $pid = open(my $output, '-|', 'setpriv', '--pdeathsig', 'TERM', @command) or die "could not start $command[0]: $!\n";
    push @{ $self->{children} }, { pid => $pid, output => $output };
    return ($pid, $output);
}

# Serves one disk of a backup until `clean_up`, and returns its NBD address.
sub serve {
    my ($self, $volname, $disk) = @_;

    my (undef, $output) = $self->start(PVE::Storage::Custom::TresorPlugin::command($self->{scfg}), '--quiet', 'serve', $self->point($volname), '--disk', $disk);
    my ($parser, $served) = JSON->new();
    $served = $parser->incr_parse(scalar(<$output>) // die "tresor serve has ended\n") until $served;
    die "$served->{error}->{message}\n" if $served->{error};
    ($self->{job}) = $served->{job} =~ m/(\d+)/ if $served->{worker};
    return ($served->{disks}->[0]->{address} =~ m/(.*)/)[0];
}

# The names and sizes of a backup's disks.
sub disks {
    my ($self, $volname) = @_;

    return PVE::Storage::Custom::TresorPlugin::disks($self->{scfg}, $self->point($volname));
}

sub settings {
    my ($self, $volname, $disk) = @_;

    my $text = eval {
        run_command(['nbdcopy', $self->serve($volname, $disk), $self->file($disk)]);
        file_get_contents($self->file($disk));
    };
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

    # Proxmox accepts only a file or a block device, so nbdfuse shows the export as a file.
    my ($folder, $ready) = ($self->file('mount'), $self->file('pid'));
    mkdir($folder) or die "could not make $folder: $!\n";
    my ($pid) = $self->start('nbdfuse', '--readonly', '--pidfile', $ready, "$folder/disk", $self->serve($volname, $device));
    until (-e $ready) {
        die "nbdfuse could not mount disk $device\n" if waitpid($pid, WNOHANG);
        sleep(0.05);
    }
    $self->{mount} = $folder;
    return { 'qemu-img-path' => "$folder/disk" };
}

sub restore_vm_volume_cleanup {
    my ($self, $volname, $device, $info) = @_;

    return $self->clean_up();
}

1;
