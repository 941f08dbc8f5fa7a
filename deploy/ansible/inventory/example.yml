---
all:
  vars:
    tresor_cluster: prod
    tresor_config: |
      [stores."s3://backups"]
      endpoint = "https://s3.example.org"
      access_key_id = "AKIAEXAMPLE"
      secret_access_key_file = "/etc/tresor/s3.secret"
    # Keep the secret in Ansible Vault: tresor_secrets: {s3.secret: "…"}
  children:
    tresor_coordinators:
      hosts:
        c1.example:
        c2.example:
        c3.example:
    tresor_workers:
      vars:
        tresor_hypervisor: true
      hosts:
        kvm-[1:40].example:
