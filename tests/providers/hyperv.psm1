# A stand-in for one node of a Hyper-V cluster. Its names follow Microsoft's reference; docs/guides/hyper-v.md lists the assumptions.
#
# cluster.json has the WMI instances, each VM's node, and the faults. An instance belongs to the VM `_vm`, and is associated with `_of`.
# A checkpoint copies the disks. RCT (virtdisk.c) compares them with the raw copies of an earlier checkpoint.
# Its overlays are only entries of `overlays`, so the guest always writes to the same files.

$ErrorActionPreference = 'Stop'
$work, $node = $env:HOME, $env:NODE
$null = New-PSDrive C FileSystem "$work/c" -Scope Global
$polled = @{}
# The input parameters of each method, and then its output parameters.
$services = @{
    Msvm_ImageManagementService = @{
        GetVirtualDiskChanges = 'Path LimitId TargetSnapshotId ByteOffset ByteLength', 'ProcessedByteLength ChangedByteOffsets ChangedByteLengths'
    }
    Msvm_VirtualSystemReferencePointService = @{ DestroyReferencePoint = 'AffectedReferencePoint', '' }
    Msvm_VirtualSystemSnapshotService = @{
        CreateSnapshot = 'AffectedSystem SnapshotSettings SnapshotType', 'ResultingSnapshot'
        ConvertToReferencePoint = 'AffectedSnapshot ReferencePointSettings', 'ResultingReferencePoint'
        DestroySnapshot = 'AffectedSnapshot', ''
    }
    Msvm_VirtualSystemManagementService = @{
        ExportSystemDefinition = 'ComputerSystem ExportDirectory ExportSettingData', ''
        ImportSystemDefinition = 'SystemDefinitionFile SnapshotFolder GenerateNewSystemIdentifier', 'ImportedSystem'
        ModifySystemSettings = 'SystemSettings', ''
        ModifyResourceSettings = 'ResourceSettings', 'ResultingResourceSettings'
        RemoveResourceSettings = 'ResourceSettings', ''
        RealizePlannedSystem = 'PlannedSystem', 'ResultingSystem'
        DestroySystem = 'AffectedSystem', ''
    }
}
# Server 2016 has no DisableDifferentialOfIgnoredStorage.
$templates = @{
    Msvm_VirtualSystemSnapshotSettingData = 'ConsistencyLevel IgnoreNonSnapshottableDisks GuestBackupType'
    Msvm_VirtualSystemExportSettingData = 'CopySnapshotConfiguration CopyVmRuntimeInformation CopyVmStorage CreateVmExportSubdirectory SnapshotVirtualSystem BackupIntent'
}
$classes = -split 'ComputerSystem PlannedComputerSystem VirtualSystemSettingData VirtualSystemReferencePoint VirtualEthernetSwitch
    StorageAllocationSettingData ResourceAllocationSettingData EthernetPortAllocationSettingData SyntheticEthernetPortSettingData
    EmulatedEthernetPortSettingData SyntheticFcPortSettingData' -replace '^', 'Msvm_'

function Parse($text) { ConvertFrom-Json -AsHashtable $text }
function Text($value) { ConvertTo-Json -Compress -Depth 9 $value }
function Load { $script:state = Parse ([IO.File]::ReadAllText("$work/cluster.json")) }
function Fault($name) { $name -in $state.faults }
function NewId { "$([guid]::NewGuid())".ToUpper() }
function Unix($path) { $path -replace '^C:', "$work/c" -replace '\\', '/' }
function Blank($names) { $all = @{}; foreach ($name in -split $names) { $all[$name] = $null }; $all }
function Visible { foreach ($it in $state.instances) { if (-not $it._vm -or $state.owners[$it._vm] -eq $node) { $it } } }
function Family($path) { foreach ($it in Visible) { if ($path -in $it.__PATH, $it._of) { $it } } }
function Disks($family) { $family.Where({ $_.ResourceSubType -like '*Virtual Hard Disk' -and $_.HostResource[0] -like '*.vhdx' }) }
function Drop($it) { $state.instances = @($state.instances.Where({ $it.__PATH -notin $_.__PATH, $_._of })) }
function Raw($path) { "$(Unix $path).raw" }
function IsOpen($prefix) { [bool](sh -c 'find /proc/[0-9]*/fd -lname "$0*" 2>/dev/null' (Unix $prefix)) }

function Find($path, $class = '*') {
    foreach ($it in Visible) { if ($it.__PATH -eq $path -and $it.__CLASS -like "Msvm_$class") { return $it } }
    throw "Not found: $path"
}

function OfClass($class) {
    if ($class -notin $classes) { throw "Invalid class $class" }
    foreach ($it in Visible) { if ($it.__CLASS -eq $class) { $it } }
}

function Change($steps) {
    $lock = $null
    while (-not $lock) { try { $lock = [IO.File]::Open("$work/lock", 'Open', 'Write', 'None') } catch { Start-Sleep -Milliseconds 50 } }
    try {
        Load
        & $steps
        [IO.File]::WriteAllText("$work/cluster.new", (Text $state))
        [IO.File]::Move("$work/cluster.new", "$work/cluster.json", $true)
    } finally { $lock.Dispose() }
}

# A custom object refuses to set an unknown property, as WMI's objects do.
function Wrap($values) {
    $it = [pscustomobject]$values
    foreach ($overlay in $state.overlays) { if ($overlay.disk -eq $values.InstanceID) { $it.HostResource = @($overlay.path) } }
    foreach ($name in $members.Keys) { $it.PSObject.Methods.Add([psscriptmethod]::new($name, $members[$name])) }
    $it
}

$members = @{
    CreateInstance = { Wrap (Blank $templates[$this.__CLASS]) }
    GetText = { param([ValidateSet(1, 2)]$format) Text $this }
    GetRelated = { param($class) Load; , @(foreach ($it in OfClass $class) { if ($this.__PATH -in $it._of, $it._job) { Wrap $it } }) }
    GetMethodParameters = { param($method) [pscustomobject](Blank $services[$this.__CLASS][$method][0]) }
    InvokeMethod = {
        param($method, $in, $options)
        $out = Blank "ReturnValue Job $($services[$this.__CLASS][$method][1])"
        # By a report from Server 2022, this method refuses valid ids.
        if ($method -eq 'GetVirtualDiskChanges') { $out.ReturnValue = 32773; return [pscustomobject]$out }
        $job = @{ __CLASS = 'Msvm_ConcreteJob'; __PATH = NewId; JobState = 7; ErrorDescription = ''; _method = $method }
        Change {
            try { $made = & $method $in } catch { $job.JobState, $job.ErrorDescription = 10, "$_" }
            if ($made -and -not (Fault 'no result')) { $made._job = $job.__PATH }
            $out.ReturnValue, $out.Job = 4096, $job.__PATH
            if ($job.JobState -eq 7 -and $method -match '^(Import|Modify|Remove)') { $out.ReturnValue, $out.Job = 0, $null } else { $state.instances += $job }
            if ($method -like 'Import*') { $out.ImportedSystem = $made.__PATH }
        }
        [pscustomobject]$out
    }
}

# Methods -----------------------------------------------------------------------------------------------------------------------

function CreateSnapshot($in) {
    $vm, $id, $level = (Find $in.AffectedSystem ComputerSystem).Name, (NewId), (Parse $in.SnapshotSettings).ConsistencyLevel
    if ($in.SnapshotType -ne 32768 -or $level -notin 1, 2) { throw 'Invalid parameter' }
    if ($level -eq 1 -and (Fault vss)) { throw 'a VSS writer failed' }
    $copy = Parse (Text @(Family "Microsoft:$vm")).Replace("Microsoft:$vm", "Microsoft:$id")
    $copy[0].VirtualSystemType = 'Microsoft:Hyper-V:Snapshot:Recovery'
    foreach ($disk in Disks $copy) {
        $frozen = "C:\ClusterStorage\Volume1\$(NewId).vhdx"
        cp --sparse=always (Unix $disk.HostResource[0]) (Unix $frozen)
        # QEMU opens neither differencing images nor sectors of 4 KiB, so these have no RCT here.
        qemu-img convert (Unix $frozen) (Raw $frozen) 2>$null
        $disk.HostResource = @($frozen)
        $state.overlays += @{ path = "C:\ClusterStorage\Volume1\web [1]_$(NewId).avhdx"; parent = $frozen; disk = $disk.InstanceID.Replace($id, $vm) }
    }
    $copy[0].ConfigurationFile = "Snapshots\$id.vmcx"
    $state.instances += $copy
    SaveConfiguration $copy[0] "$($copy[0].ConfigurationDataRoot)\Snapshots" $id
    $copy[0]
}

function SaveConfiguration($checkpoint, $folder, $name) {
    $folder, $vm = (New-Item -ItemType Directory -Force (Unix $folder)), $checkpoint._vm
    $all = @(Find "vm $vm") + @(Family $checkpoint.__PATH)
    Set-Content "$folder/$name.vmcx", "$folder/$name.vmgs", "$folder/$name.VMRS" (Text $all).Replace($checkpoint.__PATH, "Microsoft:$vm")
}

# The call succeeds even if the merge is blocked.
function DestroySnapshot($in) {
    foreach ($file in (Disks @(Family $in.AffectedSnapshot)).HostResource) {
        if (Fault locked) { continue }
        [IO.File]::Delete((Unix $file))
        $state.overlays = @($state.overlays.Where({ $_.parent -ne $file }))
    }
    Drop (Find $in.AffectedSnapshot VirtualSystemSettingData)
}

function ConvertToReferencePoint($in) {
    $vm, $id, $disks = (Find $in.AffectedSnapshot)._vm, (NewId), @(Disks @(Family $in.AffectedSnapshot))
    # The reference promises no order.
    [array]::Reverse($disks)
    foreach ($file in $disks.HostResource) { if (IsOpen $file) { $state.faults += 'locked' } }
    DestroySnapshot $in
    $state.instances += @{
        __CLASS = 'Msvm_VirtualSystemReferencePoint'; __PATH = "point $id"; _vm = $vm; InstanceID = $id; VirtualSystemIdentifier = $vm
        VirtualDiskIdentifiers = @($disks.InstanceID -replace $in.AffectedSnapshot, "Microsoft:$vm")
        ResilientChangeTrackingIdentifiers = if (Fault 'no rct') { $null } else { , @($disks.HostResource) }
    }
    $state.instances[-1]
}

function ExportSystemDefinition($in) {
    $vm, $how = (Find $in.ComputerSystem ComputerSystem).Name, (Parse $in.ExportSettingData)
    if ($how.CopySnapshotConfiguration -ne 3 -or $how.CopyVmStorage) { throw 'Not supported' }
    SaveConfiguration (Find $how.SnapshotVirtualSystem) "$($in.ExportDirectory)\Virtual Machines" $vm
    # Bareos saw on real hosts that an export without the disks blocks all merges.
    $state.faults += 'locked'
}

function ImportSystemDefinition($in) {
    if (-not $in.GenerateNewSystemIdentifier -or ($in.SnapshotFolder -and -not (Test-Path $in.SnapshotFolder))) { throw 'Invalid parameter' }
    $null = Get-Item ($in.SystemDefinitionFile -replace 'vmcx$', 'vmgs')
    $text, $id = (Get-Content $in.SystemDefinitionFile), (NewId)
    $all = Parse $text.Replace((Parse $text)[0].Name, $id)
    $all[0].__CLASS, $all[0].EnabledState, $all[1].VirtualSystemType = 'Msvm_PlannedComputerSystem', 3, 'Microsoft:Hyper-V:System:Planned'
    $state.owners[$id] = $node
    $state.instances += $all
    $all[0]
}

function RealizePlannedSystem($in) {
    $vm = Find $in.PlannedSystem PlannedComputerSystem
    $all = @(Family "Microsoft:$($vm.Name)")
    $null = Get-Item (Disks $all).HostResource
    if (Fault incompatible) { throw 'the processor is incompatible' }
    $vm.__CLASS, $all[0].VirtualSystemType = 'Msvm_ComputerSystem', 'Microsoft:Hyper-V:System:Realized'
}

function Modify($text) { $new = Parse $text; $old = Find $new.InstanceID; foreach ($name in $new.Keys) { $old[$name] = $new[$name] } }
function ModifySystemSettings($in) { Modify $in.SystemSettings }
function ModifyResourceSettings($in) { foreach ($text in $in.ResourceSettings) { Modify $text } }
function RemoveResourceSettings($in) { foreach ($path in $in.ResourceSettings) { Drop (Find $path) } }
function DestroySystem($in) { $state.owners.Remove((Find $in.AffectedSystem *ComputerSystem).Name) }

function DestroyReferencePoint($in) {
    $point = Find $in.AffectedReferencePoint VirtualSystemReferencePoint
    foreach ($id in $point.ResilientChangeTrackingIdentifiers) { [IO.File]::Delete((Raw $id)) }
    Drop $point
}

# Cmdlets -----------------------------------------------------------------------------------------------------------------------

function Get-WmiObject([Parameter(Mandatory)][ValidateSet('root\virtualization\v2')]$Namespace, $Class, $Filter, [switch]$List) {
    if (($List ? $templates : $services).Contains($Class)) { return Wrap @{ __CLASS = $Class } }
    if ($Filter -notmatch "^(\w+)='((?:[^\\']|\\.)*)'$") { throw "Invalid query $Filter" }
    $key, $value = $Matches[1], ($Matches[2] -replace '\\(.)', '$1')
    Load
    foreach ($it in OfClass $Class) { if (-not $it.Contains($key)) { throw "Invalid query $Filter" } elseif ($it[$key] -eq $value) { Wrap $it } }
}

# Linux has no [wmi]. Each job is still running at its first poll.
function Get-ByPath($path) {
    Load
    $it = Find $path
    if ($it._method -and (Fault "killed in $($it._method)")) { Change { $state.faults = @() }; Stop-Process -Id $PID }
    if ($it._method -and -not $polled[$path]++) { $it.JobState = 4 }
    Wrap $it
}
Set-Alias Get-Reference Get-ByPath

# It knows only QEMU's layout of the metadata.
function Get-VHD([Parameter(Mandatory)][string]$Path) {
    Load
    $parent = $state.overlays.Where({ $_.path -eq $Path }).parent
    $file = [IO.BinaryReader]::new([IO.File]::OpenRead((Unix ($parent ?? $Path))))
    $file.BaseStream.Position = 192KB + 64
    $file.BaseStream.Position = $file.ReadInt64() + 64KB + 8
    $disk = @{ Size = $file.ReadUInt64(); DiskIdentifier = "$([guid]::new($file.ReadBytes(16)))"; LogicalSectorSize = $file.ReadUInt32() }
    if ([Text.Encoding]::Unicode.GetString($file.ReadBytes(4KB)) -match 'absolute_win32_path([^\0]+)') { $parent ??= $Matches[1] }
    $file.Dispose()
    $base = 'C:\ClusterStorage\Volume1\0.vhdx'
    if ((Fault merge) -and -not $merged -and $Path -ne $base) { $parent ??= $base }
    [pscustomobject]($disk + @{ VhdFormat = 'VHDX'; ParentPath = "$parent" })
}

function Get-VM([Parameter()][Nullable[guid]]$Id) {
    Load
    foreach ($vm in OfClass Msvm_ComputerSystem | Where-Object { -not $Id -or $Id -eq $_.Name }) {
        $all = @(Family "Microsoft:$($vm.Name)")
        [pscustomobject]@{
            Id = [guid]$vm.Name; Name = $all[0].ElementName; State = $vm.EnabledState -eq 2 ? 'Running' : 'Off'; ComputerName = $node; Notes = 'Büro'
            HardDrives = @(Disks $all | ForEach-Object { [pscustomobject]@{ Path = $_.HostResource[0] } })
        }
    }
}

function Start-VM([Parameter(Mandatory)]$VM) { Change { (Find "vm $($VM.Id)").EnabledState = 2 } }
function Add-ClusterVirtualMachineRole([Parameter(Mandatory)][guid]$VMId) { Change { (Find "vm $VMId")._clustered = $true } }
function Get-ClusterNode { [CmdletBinding()]param() 'A', 'B', 'C' | ForEach-Object { [pscustomobject]@{ Name = "HV-$_"; State = $_ -eq 'C' ? 'Down' : 'Up' } } }

function Get-ClusterSharedVolume {
    [CmdletBinding()]param()
    Load
    @{ SharedVolumeInfo = @(@{ FriendlyVolumeName = 'C:\ClusterStorage\Volume1'; Partition = @{ FreeSpace = (Fault full) ? 512MB : 1TB } }) }
}

function OpenFile($path, $mode, $access, [IO.FileShare]$share = 'Read') {
    if ($path -like '*\Snapshots\*') {
        if (-not $share.HasFlag([IO.FileShare]::Write)) { throw "Another process uses the file $path" }
        # This is the last step of `begin`, so these faults strike while the worker reads.
        $script:merged = Fault merge
        if (Fault migrate) { Change { $state.owners[$state.instances[0]._vm] = @('hv-a', 'hv-b' -ne $node)[0]; $state.faults = @() } }
    }
    [IO.FileStream]::new((Unix $path), [IO.FileMode]$mode, [IO.FileAccess]$access)
}

# Windows renames no directory with an open file. With `late close`, an SMB client still has one at the first try.
function Rename-Item([Parameter(Mandatory)]$LiteralPath, $NewName) {
    Load
    $isLate = (Fault 'late close') -and -not $polled[$LiteralPath]++
    if ($isLate -or (IsOpen "$LiteralPath\") -or (Fault scanner)) { throw "Access to the path '$LiteralPath' is denied." }
    Microsoft.PowerShell.Management\Rename-Item @PSBoundParameters
}

# Waits of whole seconds end at once.
function Start-Sleep([Parameter()][int]$Seconds, [int]$Milliseconds) { [Threading.Thread]::Sleep($Milliseconds) }

function New-Object([Parameter()]$TypeName, $ArgumentList, [ValidateSet('Scripting.FileSystemObject')]$ComObject) {
    if ($TypeName -eq 'IO.FileStream') { return OpenFile @ArgumentList }
    if (-not $ComObject) { return Microsoft.PowerShell.Utility\New-Object @PSBoundParameters }
    [pscustomobject]@{} | Add-Member -PassThru ScriptMethod GetDriveName { 'C:' } | Add-Member -PassThru ScriptMethod GetDrive { @{ FreeSpace = 1TB } }
}

function Get-ChildItem {
    Microsoft.PowerShell.Management\Get-ChildItem @args |
        Select-Object Name, BaseName, Extension, @{ Name = 'FullName'; Expression = { $_.FullName.Replace("$work/c", 'C:').Replace('/', '\') } }
}

Export-ModuleMember -Function *-* -Alias Get-Reference
