# The Windows half of the provider for Hyper-V, for Windows PowerShell 5.1. The program `hyperv` sends it over SSH.
# The classes and methods are those of https://learn.microsoft.com/windows/win32/hyperv_v2/.
#
# Hyper-V does not say who made a reference point. So each mark has a ledger, STATE\VM\MARK.json, with the ids of what this script made.
# ◆ The script destroys nothing else.

# ◆ Otherwise a misspelt property counts zero ranges, which means that nothing has changed.
Set-StrictMode -Version 3
$ErrorActionPreference = 'Stop'
$ProgressPreference = $WarningPreference = 'SilentlyContinue'
$session = @{ state = ''; cluster = $false; backup = $null }
$management, $snapshots = 'Msvm_VirtualSystemManagementService', 'Msvm_VirtualSystemSnapshotService'

function Stop-Verb($kind, $message) {
    $failure = New-Object Exception $message
    $failure.Data['kind'] = $kind
    throw $failure
}

# WMI ---------------------------------------------------------------------------------------------------------------------------

function Get-Instance($class, $key, $value) {
    $filter = @{}
    if ($key) { $filter['Filter'] = "$key='$($value -replace "[\\']", '\$0')'" }
    Get-WmiObject -Namespace 'root\virtualization\v2' -Class $class @filter
}

function Get-Reference($path) { [wmi]$path }

function New-Settings($class, $values, $optional) {
    $settings = (Get-WmiObject -Namespace 'root\virtualization\v2' -List -Class $class).CreateInstance()
    foreach ($name in $values.Keys) { $settings.$name = $values[$name] }
    # Server 2016 lacks these properties.
    foreach ($name in $optional.Keys) { if ($settings.PSObject.Properties[$name]) { $settings.$name = $optional[$name] } }
    [string]$settings.GetText(1)
}

function Start-Method($class, $method, $arguments) {
    $service = Get-Instance $class
    $in = $service.GetMethodParameters($method)
    foreach ($name in $arguments.Keys) { $in.$name = $arguments[$name] }
    $out = $service.InvokeMethod($method, $in, $null)
    if ($out.ReturnValue -notin 0, 4096) { Stop-Verb retry "$method failed with code $($out.ReturnValue)" }
    $out
}

function Wait-WmiJob($path) {
    while (($job = Get-Reference $path).JobState -lt 7) { Start-Sleep -Milliseconds 200 }
    # 32768 means "completed with warnings".
    if ($job.JobState -notin 7, 32768) { Stop-Verb retry "a job of Hyper-V failed: $($job.ErrorDescription)" }
    $job
}

function Invoke-Method($class, $method, $arguments) {
    $out = Start-Method $class $method $arguments
    if ($out.ReturnValue -eq 4096) { $null = Wait-WmiJob $out.Job }
    $out
}

# The instance that a method has made.
function Get-Result($out, $parameter, $class) {
    if ($out.ReturnValue -eq 0) { return Get-Reference $out.$parameter }
    $found = @((Wait-WmiJob $out.Job).GetRelated($class))
    if ($found.Count -ne 1) { Stop-Verb retry "a job of Hyper-V has $($found.Count) results" }
    $found[0]
}

# VMs and their disks -----------------------------------------------------------------------------------------------------------

function Get-Machine($id) {
    $found = @(Get-Instance Msvm_ComputerSystem Name $id)
    if ($found.Count -ne 1 -or -not ($id -as [guid])) { Stop-Verb missing "there is no VM with the id $id" }
    $found[0]
}

function Get-Configuration($vm, $type) {
    Get-Instance Msvm_VirtualSystemSettingData VirtualSystemIdentifier $vm | Where-Object VirtualSystemType -like "Microsoft:Hyper-V:$type"
}

function Get-DiskSettings($settings) {
    $settings.GetRelated('Msvm_StorageAllocationSettingData') | Where-Object ResourceSubType -eq 'Microsoft:Hyper-V:Virtual Hard Disk'
}

function Get-DirectStorage($settings) {
    $settings.GetRelated('Msvm_ResourceAllocationSettingData') | Where-Object ResourceSubType -eq 'Microsoft:Hyper-V:Physical Disk Drive'
    $settings.GetRelated('Msvm_SyntheticFcPortSettingData')
}

function Test-Shared($disk) { $disk.HostResource[0] -like '*.vhds' -or $disk.PersistentReservationsSupported }

function Get-DiskFiles($settings) {
    Get-DiskSettings $settings | Where-Object { -not (Test-Shared $_) } | ForEach-Object { [string]$_.HostResource[0] }
}

# A disk's name is its controller and slot. Its id has the form Microsoft:OWNER\CONTROLLER\NUMBER\SLOT\L.
function Get-SlotName($id) {
    $parts = $id.Split('\')
    "$($parts[1].Split('-')[0])-$($parts[2])-$($parts[3])".ToLower()
}

function Get-Chain($path) {
    while ($path) { $path; $path = (Get-VHD -Path $path).ParentPath }
}

function Assert-Space($paths, $needed) {
    $files = New-Object -ComObject Scripting.FileSystemObject
    $shared = @(if ($session.cluster) { Get-ClusterSharedVolume | ForEach-Object { $_.SharedVolumeInfo } })
    foreach ($path in $paths) {
        $volume = @($shared | Where-Object { $path.StartsWith("$($_.FriendlyVolumeName)\", 'OrdinalIgnoreCase') })
        $free = if ($volume.Count) { $volume[0].Partition.FreeSpace } else { $files.GetDrive($files.GetDriveName($path)).FreeSpace }
        if ($free -lt $needed) { Stop-Verb full "the volume of $path has $free bytes free, but a checkpoint needs $needed" }
    }
}

# Marks -------------------------------------------------------------------------------------------------------------------------

function Get-MarkPath($vm, $mark) {
    if ($mark -notmatch '^tresor-[0-9a-f]{32}-[0-9a-f]{32}$') { Stop-Verb invalid "$mark is no mark of Tresor" }
    Join-Path (Join-Path $session.state ([guid]$vm)) $mark
}

function Get-Marks($vm) {
    $folder = Join-Path $session.state ([guid]$vm)
    if (Test-Path -LiteralPath $folder) { Get-ChildItem -LiteralPath $folder -Filter 'tresor-*.json' | ForEach-Object { $_.BaseName } }
}

# A ledger grows by whole lines, so a kill loses at most its last entry.
function Add-Entry($path, $kind, $value) {
    Add-Content -LiteralPath "$path.json" -Value (ConvertTo-Json -Compress @{ kind = $kind; value = [string]$value })
}

function Get-Entries($path, $kind) {
    foreach ($line in @(Get-Content -LiteralPath "$path.json") -like '{*}') {
        $entry = ConvertFrom-Json $line
        if ($entry.kind -eq $kind) { $entry.value }
    }
}

# Calls a method that makes a checkpoint or a reference point. The job's entry finds the result if this script is killed while it waits.
function New-Recorded($path, $method, $arguments, $parameter, $class) {
    $out = Start-Method $snapshots $method $arguments
    if ($out.ReturnValue -eq 4096) { Add-Entry $path "$class job" $out.Job }
    $made = Get-Result $out $parameter $class
    Add-Entry $path $class $made.InstanceID
    $made
}

function Get-Recorded($path, $class) {
    $ids = @(Get-Entries $path $class)
    if ($ids.Count) { return $ids }
    foreach ($job in @(Get-Entries $path "$class job")) {
        # A failed job made nothing, and Hyper-V forgets a job after some minutes.
        try { (Wait-WmiJob $job).GetRelated($class) | ForEach-Object { $_.InstanceID } } catch { [Console]::Error.WriteLine("$_") }
    }
}

function Remove-Mark($vm, $mark) {
    $path = Get-MarkPath $vm $mark
    if (-not (Test-Path -LiteralPath "$path.json")) { return }
    $points = @(Get-Recorded $path Msvm_VirtualSystemReferencePoint)
    $checkpoints = @(Get-Recorded $path Msvm_VirtualSystemSettingData)
    foreach ($checkpoint in @(Get-Configuration $vm Snapshot:Recovery)) {
        if ($checkpoint.InstanceID -in $checkpoints) {
            $null = Invoke-Method $snapshots DestroySnapshot @{ AffectedSnapshot = $checkpoint.__PATH }
        } elseif (-not $checkpoints.Count -and $checkpoint.InstanceID -notin @(Get-Entries $path older)) {
            Stop-Verb fenced "checkpoint '$($checkpoint.ElementName)' may be from a killed backup; remove it unless another program uses it"
        }
    }
    foreach ($point in @(Get-Instance Msvm_VirtualSystemReferencePoint VirtualSystemIdentifier $vm | Where-Object InstanceID -in $points)) {
        $null = Invoke-Method Msvm_VirtualSystemReferencePointService DestroyReferencePoint @{ AffectedReferencePoint = $point.__PATH }
    }
    # ◆ Only the owner sees a VM's checkpoints. If the VM has migrated, this fails, and the ledger stays for the new owner.
    $null = Get-Machine $vm
    if (Test-Path -LiteralPath $path) { Remove-Item -LiteralPath $path -Recurse }
    Remove-Item -LiteralPath "$path.json"
}

# Merges ------------------------------------------------------------------------------------------------------------------------
#
# A checkpoint puts an overlay (AVHDX) on each disk. Hyper-V merges it after the checkpoint has ended, and its mark may be gone by then.
# So STATE\VM\overlays has an empty file with the name of each overlay of this script.

function Get-OverlayFolder($vm) { Join-Path (Join-Path $session.state ([guid]$vm)) overlays }

function Get-FileName($path) { $path.Split('\')[-1] }

function Add-Overlays($vm, $checkpoint) {
    $folder, $frozen = (Get-OverlayFolder $vm), @(Get-DiskFiles $checkpoint)
    $null = New-Item -ItemType Directory -Force -Path $folder
    foreach ($file in @(Get-DiskFiles (Get-Configuration $vm System:Realized))) {
        if ((Get-VHD -Path $file).ParentPath -in $frozen) { Set-Content -LiteralPath (Join-Path $folder (Get-FileName $file)) -Value '' -NoNewline }
    }
}

# Returns this script's overlays that have outlived their checkpoints, and forgets the merged ones.
function Get-Unmerged($vm) {
    $folder = Get-OverlayFolder $vm
    if (-not (Test-Path -LiteralPath $folder)) { return }
    $records = @(Get-ChildItem -LiteralPath $folder)
    $chains = @(Get-DiskFiles (Get-Configuration $vm System:Realized) | ForEach-Object { Get-Chain $_ })
    $frozen = @(Get-Configuration $vm 'Snapshot:*' | ForEach-Object { Get-DiskFiles $_ })
    foreach ($record in $records) {
        $overlays = @($chains | Where-Object { (Get-FileName $_) -eq $record.Name })
        # The backup of another item may have removed it meanwhile.
        if (-not $overlays.Count) { Remove-Item -LiteralPath $record.FullName -ErrorAction SilentlyContinue }
        $overlays | Where-Object { (Get-VHD -Path $_).ParentPath -notin $frozen }
    }
}

# A merge changes the chain, and the last backup's may still run. ◆ If merges are blocked, each backup would add an overlay until the volume is full.
function Wait-Merged($vm) {
    foreach ($try in 1..12) {
        # 32772 means "merging disks".
        $isMerging = 32772 -in (Get-Machine $vm).OperationalStatus
        $unmerged = @(if (-not $isMerging) { Get-Unmerged $vm })
        if (-not $isMerging -and -not $unmerged.Count) { return }
        Start-Sleep -Seconds 5
    }
    if ($isMerging) { Stop-Verb retry "Hyper-V is still merging the VM's disks" }
    Stop-Verb retry "Hyper-V has not merged $($unmerged[0]) of an earlier backup; restart the service vmms, or shut the VM down"
}

# Changes -----------------------------------------------------------------------------------------------------------------------

# The functions are those of https://learn.microsoft.com/windows/win32/api/virtdisk/. Windows PowerShell compiles only C# 5.
$changesSource = @'
using System;
using System.ComponentModel;
using System.Runtime.InteropServices;

public class TresorChanges {
    const int RangesMax = 16384;

    public long[] Offsets, Lengths;
    public long ProcessedLength;

    public struct StorageType { public uint Device; public Guid Vendor; }
    public struct OpenParameters { public int Version, GetInfoOnly, ReadOnly; public Guid Resiliency, Snapshot; }
    public struct ChangedRange { public long Offset, Length, Reserved; }

    [DllImport("virtdisk.dll", CharSet = CharSet.Unicode, ExactSpelling = true)]
    static extern int OpenVirtualDisk(ref StorageType type, string path, int access, int flags, ref OpenParameters parameters, out IntPtr disk);

    [DllImport("virtdisk.dll", CharSet = CharSet.Unicode, ExactSpelling = true)]
    static extern int QueryChangesVirtualDisk(
        IntPtr disk, string since, long offset, long length, int flags, [Out] ChangedRange[] ranges, ref int count, out long processed);

    [DllImport("kernel32.dll")]
    static extern bool CloseHandle(IntPtr handle);

    public static TresorChanges Query(string path, string since, long offset, long length) {
        var anyType = new StorageType();
        var parameters = new OpenParameters { Version = 2, ReadOnly = 1 };
        IntPtr disk;
        // Version 2 takes no access mask.
        Check("OpenVirtualDisk", OpenVirtualDisk(ref anyType, path, 0, 0, ref parameters, out disk));
        try {
            var changes = new TresorChanges();
            var ranges = new ChangedRange[RangesMax];
            int count = ranges.Length;
            Check("QueryChangesVirtualDisk", QueryChangesVirtualDisk(disk, since, offset, length, 0, ranges, ref count, out changes.ProcessedLength));
            Array.Resize(ref ranges, count);
            changes.Offsets = Array.ConvertAll(ranges, range => range.Offset);
            changes.Lengths = Array.ConvertAll(ranges, range => range.Length);
            return changes;
        } finally {
            // An open disk would block its merge.
            CloseHandle(disk);
        }
    }

    static void Check(string function, int code) {
        if (code != 0) {
            throw new Exception(string.Format("{0} failed with code 0x{1:x}: {2}", function, code, new Win32Exception(code).Message));
        }
    }
}
'@

function Get-Changes($request) {
    if (-not ('TresorChanges' -as [type])) { Add-Type -TypeDefinition $changesSource }
    $disk, $offset = $session.backup.disks[$request.disk], [long]$request.offset
    $changes = [TresorChanges]::Query($disk.path, $disk.since, $offset, $disk.size - $offset)
    # ◆ The answer may cover only a part. The worker asks again from `until`, and reads all if that does not advance.
    @{ offsets = $changes.Offsets; lengths = $changes.Lengths; until = $offset + $changes.ProcessedLength }
}

# Backups -----------------------------------------------------------------------------------------------------------------------

function New-Checkpoint($vm, $path, $level) {
    # Backup type 2 is a copy, so the guest's applications keep their logs.
    $settings = New-Settings Msvm_VirtualSystemSnapshotSettingData @{ ConsistencyLevel = $level; IgnoreNonSnapshottableDisks = $true } @{ GuestBackupType = 2 }
    $arguments = @{ AffectedSystem = $vm.__PATH; SnapshotSettings = $settings; SnapshotType = 32768 }
    New-Recorded $path CreateSnapshot $arguments ResultingSnapshot Msvm_VirtualSystemSettingData
}

# The disks of the parent's token, if its reference point exists and belongs to its mark.
function Get-ParentDisks($vm, $parent) {
    if (-not $parent -or $parent.mark -notin @(Get-Marks $vm)) { return }
    $recorded = @(Get-Entries (Get-MarkPath $vm $parent.mark) Msvm_VirtualSystemReferencePoint)
    $points = @(Get-Instance Msvm_VirtualSystemReferencePoint VirtualSystemIdentifier $vm | Where-Object InstanceID -eq $parent.token.point)
    if ($points.Count -and $parent.token.point -in $recorded) { $parent.token.disks }
}

# Hyper-V has the file open for writing, so a reader must share that right.
function Copy-OpenFile([string]$from, [string]$to) {
    $source = New-Object IO.FileStream $from, Open, Read, 'ReadWrite, Delete'
    try {
        $target = New-Object IO.FileStream $to, Create, Write, None
        try { $source.CopyTo($target) } finally { $target.Dispose() }
    } finally { $source.Dispose() }
}

# Copies a checkpoint's configuration, and returns the new paths.
# ◆ ExportSystemDefinition without the disks locks their chains. Hyper-V then merges nothing until the VM or its service restarts.
function Copy-Configuration($checkpoint, $folder) {
    $definition = Join-Path $checkpoint.ConfigurationDataRoot $checkpoint.ConfigurationFile
    $pattern = [IO.Path]::GetFileNameWithoutExtension($definition) + '.*'
    $files = @(Get-ChildItem -LiteralPath (Split-Path $definition) -Filter $pattern -File | Where-Object Extension -in '.vmcx', '.vmgs', '.vmrs')
    if (-not ($files | Where-Object Extension -eq '.vmcx')) { Stop-Verb retry "the checkpoint's configuration $definition is missing" }
    foreach ($file in $files) {
        $copy = Join-Path $folder $file.Name
        Copy-OpenFile $file.FullName $copy
        $copy
    }
}

function Start-Backup($request) {
    Wait-Merged $request.machine
    $vm = Get-Machine $request.machine
    $current, $path = (Get-Configuration $vm.Name System:Realized), (Get-MarkPath $vm.Name $request.mark)
    if ([version]$current.Version -lt [version]'8.0') { Stop-Verb invalid 'the VM needs version 8.0 or later; run Update-VMVersion' }
    $offer = @{ consistency = 'crash'; reason = 'the guest was not quiesced'; one_moment = $true; left_out = @(); disks = @() }
    $paths, $bytes = @(), 0
    foreach ($disk in @(Get-DiskSettings $current)) {
        $file = [string]$disk.HostResource[0]
        if (Test-Shared $disk) { $offer.left_out += "the shared disk $file" } else { $paths += $file; $bytes += (Get-VHD -Path $file).Size }
    }
    if (@(Get-DirectStorage $current).Count) { $offer.left_out += "the VM's pass-through or Fibre Channel disks" }
    $needed = [Math]::Max([long]2GB, [long]($bytes / 10))
    Assert-Space $paths $needed

    $backup = @{ vm = $vm.Name; mark = $request.mark; path = $path; paths = $paths; floor = [Math]::Max([long]1GB, [long]($needed / 4)); disks = @{} }
    $session.backup = $backup
    $null = New-Item -ItemType Directory -Force -Path $path
    Add-Entry $path begun ''
    Get-Configuration $vm.Name Snapshot:Recovery | ForEach-Object { Add-Entry $path older $_.InstanceID }
    $checkpoint = $null
    if ($request.freeze -eq 'agent' -and $vm.EnabledState -eq 2) {
        try {
            $checkpoint = New-Checkpoint $vm $path 1
            $offer.consistency, $offer.reason = 'application', ''
        } catch {
            # A second checkpoint would hide an unrecorded first one from the cleanup.
            if (Get-Configuration $vm.Name Snapshot:Recovery | Where-Object InstanceID -notin @(Get-Entries $path older)) { throw }
            $offer.reason = "the production checkpoint failed: $_"
        }
    }
    if (-not $checkpoint) { $checkpoint = New-Checkpoint $vm $path 2 }
    $backup['checkpoint'] = $checkpoint.InstanceID
    Add-Overlays $vm.Name $checkpoint

    $before = @(Get-ParentDisks $vm.Name $request.parent)
    foreach ($disk in @(Get-DiskSettings $checkpoint | Where-Object { -not (Test-Shared $_) })) {
        $name, $file = (Get-SlotName $disk.InstanceID), [string]$disk.HostResource[0]
        $vhd, $chain = (Get-VHD -Path $file), @(Get-Chain $file)
        $identity, $since = [string]$vhd.DiskIdentifier, ''
        $changes = @{ unknown = 'no reference point of the last backup has this disk' }
        # ◆ Two swapped disks must not get each other's changes. Copied files share their id, so a shared id is not trusted either.
        $known = @($before | Where-Object identity -eq $identity)
        if ($known.Count -eq 1 -and $known[0].name -eq $name -and $known[0].rct) {
            $since, $changes = $known[0].rct, @{ since = $request.parent.point; ranges = $true }
        }
        $backup.disks[$name] = @{ path = $file; size = [long]$vhd.Size; identity = $identity; since = $since; chain = $chain -join '|' }
        $offer.disks += @{
            name = $name; identity = $identity; size = [long]$vhd.Size; sector = [int]$vhd.LogicalSectorSize
            file = @{ path = $file; format = "$($vhd.VhdFormat)".ToLower(); parents = [string[]]@($chain | Select-Object -Skip 1) }
            changes = $changes
        }
    }
    if ($offer.disks.Count -ne $paths.Count) { Stop-Verb retry 'the checkpoint does not have all disks of the VM' }
    $offer['files'] = [string[]]@(Copy-Configuration $checkpoint $path)
    $offer
}

function Complete-Backup {
    $backup = $session.backup
    $checkpoint = Get-Configuration $backup.vm Snapshot:Recovery | Where-Object InstanceID -eq $backup.checkpoint
    if (-not $checkpoint) { return @{ steady = $false } }
    # ◆ If somebody deletes another checkpoint, Hyper-V merges files of our chain.
    foreach ($disk in @(Get-DiskSettings $checkpoint | Where-Object { -not (Test-Shared $_) })) {
        if ((@(Get-Chain $disk.HostResource[0]) -join '|') -ne $backup.disks[(Get-SlotName $disk.InstanceID)].chain) { return @{ steady = $false } }
    }
    Remove-Item -LiteralPath $backup.path -Recurse
    $point = New-Recorded $backup.path ConvertToReferencePoint @{ AffectedSnapshot = $checkpoint.__PATH } ResultingReferencePoint Msvm_VirtualSystemReferencePoint
    $session.backup = $null
    $ids, $at, $disks = @{}, 0, @()
    try {
        foreach ($id in $point.VirtualDiskIdentifiers) { $ids[(Get-SlotName $id)] = $point.ResilientChangeTrackingIdentifiers[$at++] }
    } catch { $ids = @{}; [Console]::Error.WriteLine("the next backup reads everything, because the RCT ids are invalid: $_") }
    foreach ($name in $backup.disks.Keys) { $disks += @{ name = $name; identity = $backup.disks[$name].identity; rct = [string]$ids[$name] } }
    @{ steady = $true; token = @{ point = $point.InstanceID; disks = $disks } }
}

# Restores ----------------------------------------------------------------------------------------------------------------------

function Set-Resource($resource, $values) {
    foreach ($name in $values.Keys) { $resource.$name = $values[$name] }
    $null = Invoke-Method $management ModifyResourceSettings @{ ResourceSettings = [string[]]@($resource.GetText(1)) }
}

# Adapts the planned VM, and returns warnings. ◆ It must share no disk and no MAC address with the old VM.
function Edit-Planned($settings, $request) {
    $settings.ElementName = $request.name
    $settings.ConfigurationDataRoot = $settings.SnapshotDataRoot = $settings.SwapFileDataRoot = $request.final
    $null = Invoke-Method $management ModifySystemSettings @{ SystemSettings = $settings.GetText(1) }
    $removed = @(Get-DirectStorage $settings)
    $attached = 0
    foreach ($disk in $settings.GetRelated('Msvm_StorageAllocationSettingData')) {
        $name = Get-SlotName $disk.InstanceID
        if ($name -in $request.disks) { $attached++; Set-Resource $disk @{ HostResource = [string[]]"$($request.final)\$name.vhdx" } } else { $removed += $disk }
    }
    if ($attached -ne @($request.disks).Count) { Stop-Verb invalid 'the configuration has no slot for a restored disk' }
    foreach ($resource in $removed) {
        $null = Invoke-Method $management RemoveResourceSettings @{ ResourceSettings = [string[]]@($resource.__PATH) }
        "this was not restored: $($resource.ElementName) $($resource.HostResource)".Trim()
    }
    foreach ($class in 'Msvm_SyntheticEthernetPortSettingData', 'Msvm_EmulatedEthernetPortSettingData') {
        foreach ($card in $settings.GetRelated($class)) { Set-Resource $card @{ StaticMacAddress = $false; Address = '' } }
    }
    foreach ($port in $settings.GetRelated('Msvm_EthernetPortAllocationSettingData')) {
        $new = @($request.networks.PSObject.Properties | Where-Object Name -eq $port.LastKnownSwitchName |
            ForEach-Object { Get-Instance Msvm_VirtualEthernetSwitch ElementName $_.Value })
        if ($new.Count -eq 1) { Set-Resource $port @{ HostResource = [string[]]$new[0].__PATH }; continue }
        "a network card is not connected, because no --network maps $($port.LastKnownSwitchName) to a switch of this node"
        Set-Resource $port @{ HostResource = [string[]]@(); EnabledState = 3 }
    }
}

# Windows renames no directory with an open file. An SMB client closes files some seconds late, and a virus scanner opens new ones.
function Rename-Staging($request) {
    foreach ($try in 1..30) {
        if (Test-Path -LiteralPath $request.final) { Stop-Verb invalid "$($request.final) exists" }
        try { Rename-Item -LiteralPath $request.staging -NewName $request.name; return } catch { $why = "$_" }
        Start-Sleep -Seconds 1
    }
    Stop-Verb invalid "could not rename their directory: $why"
}

function Complete-Restore($request) {
    $import, $planned = (Join-Path $request.final import), $null
    try {
        $file = @(Get-ChildItem -LiteralPath $import -Filter '*.vmcx')[0].FullName
        $out = Start-Method $management ImportSystemDefinition @{ SystemDefinitionFile = $file; GenerateNewSystemIdentifier = $true }
        $planned = Get-Result $out ImportedSystem Msvm_PlannedComputerSystem
        $warnings = @(Edit-Planned (Get-Configuration $planned.Name System:Planned) $request)
        $null = Invoke-Method $management RealizePlannedSystem @{ PlannedSystem = $planned.__PATH }
    } catch {
        $why = "$_"
        try { if ($planned) { $null = Invoke-Method $management DestroySystem @{ AffectedSystem = $planned.__PATH } } } catch { $why += "; $_" }
        Stop-Verb invalid "Hyper-V did not import the VM: $why"
    }
    if ($session.cluster) {
        try { $null = Add-ClusterVirtualMachineRole -VMId $planned.Name } catch { $warnings += "run Add-ClusterVirtualMachineRole on the node: $_" }
    }
    if ($request.start) {
        try { $null = Start-VM -VM (Get-VM -Id $planned.Name) } catch { $warnings += "the VM did not start: $_" }
    }
    @{ machine = $planned.Name.ToLower(); warnings = [string[]]$warnings }
}

# The protocol ------------------------------------------------------------------------------------------------------------------

function Get-Listing {
    foreach ($vm in Get-VM) {
        $files, $bytes = @($vm.HardDrives | Where-Object Path -match '\.a?vhdx?$'), [long]0
        # A missing file must not hide its VM from rules.
        foreach ($file in $files) { try { $bytes += (Get-VHD -Path $file.Path).Size } catch { [Console]::Error.WriteLine("$_") } }
        @{
            id = "$($vm.Id)"; name = $vm.Name; state = "$($vm.State)".ToLower(); bytes = $bytes; disks = $files.Count
            metadata = @{ node = $vm.ComputerName; notes = "$($vm.Notes)" }; marks = [string[]]@(Get-Marks $vm.Id)
        }
    }
}

# ◆ PowerShell unwraps an array with one value, so each array is built explicitly.
function Invoke-Verb($request) {
    switch ($request.verb) {
        hello { $session.state, $session.cluster = $request.state, $request.cluster; @{} }
        nodes { @{ nodes = [string[]]@(if ($session.cluster) { Get-ClusterNode | Where-Object State -in Up, Paused | ForEach-Object { $_.Name } }) } }
        has { @{ has = [bool]@(Get-Instance Msvm_ComputerSystem Name $request.machine).Count } }
        list { @{ machines = @(Get-Listing) } }
        marks { @{ marks = [string[]]@(Get-Marks (Get-Machine $request.machine).Name) } }
        forget { Remove-Mark (Get-Machine $request.machine).Name $request.mark; @{} }
        'begin' { Start-Backup $request }
        # The worker still has the files open, so a merge must wait for its `forget`.
        space { try { Assert-Space $session.backup.paths $session.backup.floor; @{} } catch { $session.backup = $null; throw } }
        ranges { Get-Changes $request }
        'end' { Complete-Backup }
        rename { Rename-Staging $request; @{} }
        finish { Complete-Restore $request }
    }
}

try {
    while ($line = [Console]::In.ReadLine()) {
        $request = ConvertFrom-Json $line
        try { $answer = Invoke-Verb $request } catch { $answer = @{ error = @{ kind = "$($_.Exception.Data['kind'])"; message = "$_" } } }
        $answer['id'] = $request.id
        # The console's code page is unknown, so the answer is ASCII.
        $text = ConvertTo-Json -Compress -Depth 20 -InputObject $answer
        [Console]::Out.WriteLine([regex]::Replace($text, '[^\x00-\x7f]', { '\u{0:x4}' -f [int]$args[0].Value[0] }))
    }
} finally {
    # PowerShell would print an uncaught error as XML.
    try { if ($session.backup) { Remove-Mark $session.backup.vm $session.backup.mark } } catch { [Console]::Error.WriteLine("$_") }
}
