version: 1
workers:
  - name: enricher
    token_sha256: 045727182ca29c1e37b234aafa451d3db1fdf1aa3d4f0fb426db1a07a6cca446
    leases: [{tenant_id: tenant, target_id: "work*"}]
