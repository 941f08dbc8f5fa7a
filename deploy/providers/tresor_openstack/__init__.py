"""Tresor's provider for OpenStack. The cloud says what exists, and the workers move the bytes.

provider        the verbs of docs/reference/providers.md
api             requests to the cloud
machines        servers and volumes as Tresor's machines
inventory       follows the cloud's changes
holds           what happens to a server around a backup or a restore in place
ceph            snapshots and exports of Cinder's RBD images
volume_backup   backs up a volume that no server's point has
saved           what a point knows of its server
plan            what a restore would create, and what prevents it
restore         creates servers and volumes, and removes unfinished ones
"""
