version: 1
workers:
  - name: enricher
    token_sha256: cbacd24e0ed61a85dab0584c300ca4702c28863b69f4e617402f733d3c7dd15a
    leases: [{tenant_id: tenant, target_id: "work*"}]
