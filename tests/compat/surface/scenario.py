# SPDX-License-Identifier: BSD-3-Clause
"""The commands whose --json output is listed, in the order in which they run.

They run in an empty directory, against an embedded cluster with the volume "disk", which an NBD
client has open.
"""

TOPOLOGY = """
[[pool]]
name = "fast"
replicas = 1

[[server]]
name = "node1"
zone = "rack-a"
"""

# These must succeed. A release runs only those whose command and options it has.
COMMANDS = (
    "volume create dir --folder",
    "volume create dir/small 1G",
    "volume create striped 1G --stripe-unit 64K --stripe-count 4",
    "volume info disk",
    "volume locate disk 0",
    "volume list --recursive",
    "volume list --used",
    "volume limit striped --iops 1000 --iops-burst 2000 --write-bandwidth 10M",
    "volume limit striped",
    "volume info striped",
    "volume resize striped 2G",
    "volume rename striped other",
    "volume delete other",
    "volume list --deleted",
    "volume recover other",
    "volume delete other --permanent",
    "import image.raw imported",
    "export imported exported.raw",
    "bench dir/small --rw randrw --size 1M --runtime 0.2 --ramp 0 --destroy-data",
    "snapshot create imported@one",
    "snapshot create imported@two --group dir/small",
    "snapshot list imported --used",
    "snapshot diff imported@one imported@two",
    "snapshot protect imported@one",
    "snapshot rollback imported@one",
    "volume accept imported",
    "snapshot schedule imported --every 1d --keep 7d",
    "snapshot delete dir/small@two",
    "clone imported@one cloned",
    "volume info cloned",
    "flatten cloned",
    "backup create imported@one backups",
    "backup list backups",
    "backup check backups",
    "backup verify backups --deep",
    "backup restore backups imported restored",
    "backup export backups imported from-backup.raw",
    "backup prune backups --keep 7d",
    "backup run --target backups --volume imported --keep 7d",
    "volume info imported",
    "volume forget-jobs imported",
    "fs create files --capacity 1G",
    "fs set files --trash 1h",
    "fs list",
    "fs info files",
    "fs move files default",
    "fs check files",
    "fs trash list files",
    "fs trash empty files --yes",
    "fs backup files backups",
    "fs backups backups",
    "fs restore backups files copy",
    "fs delete copy --yes",
    "fs delete files --yes",
    "fs create objects --data objects",
    "fs take-over objects --yes",
    "fs delete objects --yes",
    "fs unmount backups",
    "replicas",
    "iscsi list --run-dir {run}",
    "iscsi sessions --run-dir {run}",
    "iscsi take disk --run-dir {run}",  # from the NBD client, or else the export is a fault
    "iscsi export dir/small --portal 127.0.0.1:{port} --run-dir {run}",
    "iscsi connect-script dir/small --for linux",
    "iscsi take dir/small --run-dir {run}",
    "iscsi resize dir/small 2G",
    "iscsi unexport dir/small --run-dir {run}",
    # The scrub completes with a heartbeat, so the MDS has all reports for the commands below.
    "scrub --wait",
    "status",
    "copyset list",
    "copyset show 1-1",
    "cluster status",
    "cluster check",
    "machine list",
    "disk list",
    "cluster audit --search ExtendFile",
    "cluster operators",
    "cluster balance --pause",
    "pool list",
    "pool set default --replicas 1",
    "pool limit default --iops 100000",
    "pool limit default --clear",
    "volume move imported --pool default",
    "system-files --root system",
    "topology show",
    "topology apply topology.toml",
    "topology diff topology.toml",
    "mds --data data/mds backup mds-backup",
    "web login --url http://127.0.0.1",
    "web token create script",
    "web token list",
    "web password set --password-file password",
    "web password remove",
    "cluster init --identity admin --machine-identity machine",
    "cluster token",
    "cluster token --list",
    "cluster renew-authority",
    "user create web --write disk --output web",
    "user create later --role monitor",
    "user set web --read imported",
    "user list",
    "user show web",
    "user renew --identity web",
    "user disable web",
    "user enable web",
    "user rotate web",
    "user delete web --yes",
    "cluster secure --undo",
)

# A line that depends on a command which an earlier release lacks.
NEEDS = {
    "volume info cloned": "clone",
    "mds --data data/mds backup mds-backup": "mds backup",
}

# The commands whose --json output is not listed, by reason.
NOT_RUN = {
    "is a daemon": ("backup serve", "chunkserver", "csi", "fs serve", "iscsi serve", "nbd serve"),
    "is a daemon that changes the machine's addresses": ("iscsi portal",),
    "prints no JSON": ("completion",),
    "has the names of pages as its keys": ("manual",),
    "needs a block device driver of the kernel": ("attach", "attached", "detach"),
    "needs Ceph": ("volume link", "volume unlink"),
    "needs FUSE": ("csi mounts", "fs mount", "fs trash restore"),
    "needs an attachment of the CSI driver": ("csi attachment list", "csi attachment withdraw"),
    "needs a separate NBD server": ("nbd upgrade",),
    "needs a token from an earlier command": ("join", "web token revoke"),
    "depends on the IO of the moment; GET /volume-load has its keys": ("top",),
    "takes the host's name; `machine list` has its keys": ("machine info",),
    "needs smartctl and the disks of a cluster from setup": ("machine report-disks",),
    "needs a mail server": ("report mail",),
    "needs systemd": (
        *("check-disk", "report unit-result", "setup", "setup duty", "setup follow"),
        "setup check-server",
        *("disk add", "disk remove", "disk replace", "cluster replace-secrets"),
        *("machine remove", "machine replace", "machine reset", "machine restart"),
        *("machine set-address", "machine token", "recover", "recover etcd"),
        *("recover from-disks", "recover last-server", "recover old-servers"),
    ),
    "needs a second cluster": ("promote", "replicate"),
    "needs a stopped or damaged cluster": ("mds migrate", "mds recover", "mds restore", "rejoin"),
    "needs several chunkservers": (
        *("copyset cancel", "copyset force", "copyset move", "copyset transfer", "retire"),
    ),
}

# These must fail. The listing has their exit codes and the keys of their errors.
FAILURES = (
    "volume info missing",
    "volume create disk 1G",
    "volume create wrong 1X",
    "volume resize missing 2G",
    "volume delete disk",
    "volume create wrong 1G --stripe-unit 3000 --stripe-count 4",
    "volume delete dir",
    "volume delete imported --owner other",
    "copyset show 1-9999",
    "snapshot delete imported@missing",
    "backup list missing",
    "status --config missing.toml",
)
