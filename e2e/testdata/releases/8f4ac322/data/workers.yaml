version: 1
workers:
  - name: enricher
    token_sha256: 4ea3bdfb266347122c57e6d8207ec506419c0c686743526ea5994b9f428c6d40
    leases: [{tenant_id: tenant, target_id: "work*"}]
