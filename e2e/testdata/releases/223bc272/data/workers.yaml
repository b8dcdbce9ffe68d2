version: 1
workers:
  - name: enricher
    token_sha256: 3b9a1e1a5d87181599a53b34755fcc806c83b393ae2a04d88cb5ef68bc56e2f4
    leases: [{tenant_id: tenant, target_id: "work*"}]
