apiVersion: v2
name: tresor
description: Backup of virtual machines for large clusters; coordinators and workers
type: application
version: 0.3.0
# The image's tag, unless image.tag says another.
appVersion: "0.3.0"
kubeVersion: ">=1.27.0-0"
