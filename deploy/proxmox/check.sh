#!/usr/bin/env bash
# Plays Proxmox VE: backs up and restores machines through the plugin, with a real tresor and stand-ins for the classes of Proxmox.
#
#   deploy/proxmox/check.sh BINARY
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap '[ ! -e "$work/nbd.pid" ] || kill "$(cat "$work/nbd.pid")"; rm -rf "$work"' EXIT
[ "$(id -u)" = 0 ] || { echo 'only root may make offers'; exit 77; }
perl -MJSON -e 1 2>/dev/null || { echo 'no JSON module of Perl'; exit 77; }
mkdir "$work/bin"
ln -s "$(realpath "$1")" "$work/bin/tresor"
export PATH=$work/bin:$PATH HOME=$work TRESOR_MACHINES_OFFERS=$work/offers
head -c 1024000 /dev/urandom >"$work/disk"
qemu-nbd --fork --pid-file "$work/nbd.pid" --persistent --shared 0 --read-only -f raw -x drive-scsi0 --socket "$work/nbd" "$work/disk"
# Two nodes, set up as in docs/guides/proxmox.md.
for node in pve1 pve2; do
    tresor -q --home "$work/$node" vault create main --store "file://$work/store/$node"
    tresor -q --home "$work/$node" vault recovery-kit main --out "$work/$node.kit"
    tresor -q --home "$work/$node" policy create proxmox --retention 'last 2' --yes
done >/dev/null

perl -T -I"$here" -I"$here/stand-ins" - "$work" <<'PERL'
use strict;
use warnings;
use Time::HiRes qw(sleep time);
use PVE::Storage::Custom::TresorPlugin;
use PVE::Tools qw(file_get_contents);

my ($work) = $ARGV[0] =~ m/(.*)/;
$ENV{PATH} = "$work/bin:/usr/bin:/bin";
delete @ENV{qw(ENV BASH_ENV CDPATH IFS)};
my $plugin = 'PVE::Storage::Custom::TresorPlugin';
($PVE::BackupProvider::Plugin::Tresor::offers, $PVE::Storage::Custom::TresorPlugin::shared) = ("$work/offers", "$work/shared");
my ($scfg, $failed);
END { $? ||= 1 if $failed }

sub check { my ($what, $is_so) = @_; $is_so or $failed = warn "failed: $what\n"; }
sub fails { my ($error, $code) = @_; return !eval { $code->(); 1 } && $@ =~ $error ? 1 : 0; }
sub use_home { my ($home, %options) = @_; $scfg = { 'tresor-home' => "$work/$home", 'tresor-scratch' => $work, %options }; }
sub tresor { return PVE::Storage::Custom::TresorPlugin::tresor($scfg, @_); }
sub provider { return $plugin->new_backup_provider($scfg, 'vault', sub { }); }
sub names { return map { $_->{volid} =~ m/^vault:(.*)/ } @{ $plugin->list_volumes('vault', $scfg, shift, ['backup']) }; }
sub settings { return eval { provider()->archive_get_guest_config(shift) } // 'error'; }
sub remove { $plugin->free_image('vault', $scfg, shift, 0); }
sub protect { $plugin->update_volume_attribute($scfg, 'vault', shift, 'protected', shift); }
sub begin { return 'backup/' . $_[0]->backup_init($_[1], 'qemu', int(time()))->{'archive-name'}; }

# One job with one machine, in the order of vzdump. tests/providers/proxmox.py has clusters and dirty bitmaps.
sub backup {
    my ($vmid, $settings, %info) = @_;
    my $provider = provider();
    $provider->job_init(int(time()));
    my $name = begin($provider, $vmid);
    my $volumes = { 'drive-scsi0' => { size => 1024000, 'nbd-path' => "$work/nbd", 'bitmap-mode' => 'new' } };
    $provider->backup_vm_query_incremental($vmid, $volumes);
    $provider->backup_vm($vmid, $settings, $volumes, \%info);
    check('it says how much was stored', $provider->backup_cleanup($vmid, 'qemu', 1, {})->{stats}->{'archive-size'} > 0);
    $provider->job_cleanup();
    return $name;
}

# A point as the first release of the plugin made it. Returns the name that its list showed.
sub old_backup {
    my ($vmid, $settings) = @_;
    PVE::Tools::file_set_contents("$work/settings", $settings);
    my $made = tresor('backup', "drive-scsi0=$work/disk", "settings=$work/settings", '--item', "vm-$vmid", '--source-format', 'raw');
    return "backup/vm-$vmid/" . substr($made->{time}, 0, 19) . 'Z';
}

for my $version (11, 15) {
    no warnings qw(once redefine);
    local *PVE::Storage::APIVER = sub { $version };
    check("it has version $version of the interface", $plugin->api() == $version);
}
use_home('forgotten');
check('a node without a vault makes no backup', fails(qr/has no vault/, sub { provider()->job_init(0) }));

# Backups and restores.
use_home('pve1');
check('machines are read over NBD', provider()->backup_get_mechanism(100, 'qemu') eq 'nbd');
check('containers are refused', fails(qr/no containers/, sub { provider()->backup_get_mechanism(101, 'lxc') }));
tresor('backup', "$work/disk", '--item', 'other');
my $old = old_backup(100, 'old');
sleep(1 - time() + int(time()));
my $aborted = begin(provider(), 100);
my @names = map { backup(100, $_, 'firewall-config' => "[OPTIONS]\n") } qw(first second third);
check('names have only what Proxmox allows', $names[0] =~ m!^[a-zA-Z0-9\-.+=_/:]+$!);
check('the list has the old name and the archive names, and only machines', "@{[ names() ]}" eq "$old @names");
check('each name has its settings', "@{[ map { settings($_) } $old, @names ]}" eq 'old first second third');
check('the name of a failed backup means nothing', settings($aborted) eq 'error');
{
    my ($lookups, $look_up) = (0, $plugin->can('point'));
    no warnings qw(once redefine);
    local *PVE::Storage::Custom::TresorPlugin::point = sub { $lookups++; $look_up->(@_) };
    my $provider = provider();
    my $disks = $provider->restore_vm_init($names[2]);
    check('only drives are disks', keys(%$disks) == 1 && $disks->{'drive-scsi0'}->{size} == 1024000);
    check('the firewall is back', $provider->archive_get_firewall_config($names[2]) eq "[OPTIONS]\n");
    my $image = $provider->restore_vm_volume_init($names[2], 'drive-scsi0', {})->{'qemu-img-path'};
    check('the disk is back', file_get_contents($image) eq file_get_contents("$work/disk"));
    $provider->restore_vm_volume_cleanup($names[2], 'drive-scsi0', {});
    $provider->restore_vm_cleanup($names[2]);
    check('a restore looks its name up once', $lookups == 1);
}

# What Proxmox does with a name.
check('notes are no error', !fails(qr/./, sub { $plugin->update_volume_attribute($scfg, 'vault', $names[0], 'notes', 'web') }));
check('pruning removes nothing', eval { !@{ $plugin->prune_backups($scfg, 'vault', { 'keep-last' => 1 }, 100, 'qemu', 0, sub { }) } } // 0);
protect($names[0], 1);
check('protection can be ended twice', !fails(qr/./, sub { protect($names[0], 0) for 1, 2 }));
remove($names[0]);
check('a second removal fails', fails(qr/has no backup/, sub { remove($names[0]) }));
check('and the others stay', "@{[ names(100) ]}" eq "$old @names[1, 2]");

# Two old points in one second. A slow machine may need several tries, or never make them.
for my $vmid (200 .. 202) {
    sleep(1 - time() + int(time()));
    my ($one, $two) = map { old_backup($vmid, $_) } qw(one two);
    next if $one ne $two;
    my @twins = names($vmid);
    check('points of one second have their own names', "@{[ sort map { settings($_) } @twins ]}" eq 'one two');
    check('their shared name is refused', settings($one) eq 'error');
    remove($twins[0]);
    check('it does not pass to the one that stays', settings($one) eq 'error' && settings($twins[1]) ne 'error');
    last;
}

# Another home takes the vault over, with only the store and the recovery kit.
use_home('rebuilt');
tresor('vault', 'take-over', 'main', '--store', "file://$work/store/pve1", '--recovery-kit', "$work/pve1.kit");
# The store may not know of the removal yet, so the first backup may be back.
check('names outlive the home', "@{[ map { settings($_) } $old, $aborted, @names ]}" =~ m/^old error (error|first) second third$/);
check('the new list works, too', "@{[ sort map { settings($_) } names(100) ]}" =~ m/^(first )?old second third$/);

# Retention, on the second node.
use_home('pve2', 'tresor-policy' => 'proxmox');
my $held = backup(100, 'held');
protect($held, 1);
check('a protected backup says so', $plugin->get_volume_attribute($scfg, 'vault', $held, 'protected'));
tresor('item', 'protect', 'vm-100', '--label', 'team=web');
@names = map { backup(100, $_) } qw(first second third);
check('the policy lets points expire', "@{[ names(100) ]}" eq "$held @names[1, 2]");
check('an expired name means nothing', settings($names[0]) eq 'error');
check('the item keeps its labels', tresor('item', 'show', 'vm-100')->{labels}->{team} // 0);
tresor('policy', 'create', 'nightly', '--schedule', 'daily 02:30', '--retention', 'last 2', '--yes', '-q');
use_home('pve2', 'tresor-policy' => 'nightly');
check('a policy with a schedule is refused', fails(qr/has a schedule/, sub { begin(provider(), 100) }));

# Nothing has changed, so only a limit on reading can slow this backup down.
use_home('pve2');
my $start = time();
backup(100, 'third', 'bandwidth-limit' => 600_000);
check('the bandwidth limit applies to reading', time() - $start > 1.3);
backup(100, 'last');
check('and ends with the next backup', !@{ tresor('limit', 'list')->{limits} });
check('without the option an item keeps its policy', names(100) == 3);
PERL
# Nothing is left in the scratch folder.
[ -z "$(ls -d "$work"/tresor-* 2>/dev/null)" ] || { echo 'scratch files are left'; exit 1; }
