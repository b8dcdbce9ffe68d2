version: 1
workers:
  - name: enricher
    token_sha256: 9fe6af19ba54582d291c5ac66921837cd523397915f9641b22ddf77fadae1617
    leases: [{tenant_id: tenant, target_id: "work*"}]
