version: 1
workers:
  - name: enricher
    token_sha256: 1b3f3d0299152e74aab0c0620d561aa90f37d10a195bf7fc3b1db2923f893e96
    leases: [{tenant_id: tenant, target_id: "work*"}]
