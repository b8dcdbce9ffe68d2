version: 1
workers:
  - name: enricher
    token_sha256: 723c3bb82be8d9fbe9b0ae75c92b5a1a0ce6266bc937dae4748b8cf0513bdff1
    leases: [{tenant_id: tenant, target_id: "work*"}]
