- plan: freeJobs=1 prefetch=3 mishap=hangs limit=yield_after supervisor=follow
  direct: {idle: [89, 89, 89, 89, 89], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [3, 3, 3, 3, 3]}
  sidecars: {idle: [26, 26, 26, 26, 26], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [6, 6, 6, 6, 6]}
- plan: backlog=8 freeJobs=6 holder=long tag=reused patience=300ms ends=nothing
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [2, 2, 2, 2, 2], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [11, 11, 11, 11, 11]}
- plan: jobsPerLife=1 cancels=before-work mishap=overruns limit=yield_after
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
- plan: result=confirmed child=same-target mishap=overruns limit=yield_after
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
- plan: holder=long takes=get patience=10ms pause=1s
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [6, 6, 6, 6, 6]}
- plan: holder=long patience=2s ends=passive later=settles
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [1, 1, 1, 2, 2], lost: [0, 0, 0, 0, 0], overtakes: [1, 1, 1, 1, 1], returns: [5, 5, 5, 5, 5]}
- plan: queue=single backlog=30 replica=standby prefetch=12 jobsPerLife=1 patience=2s cancels=before-work later=leaves
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [45, 45, 45, 45, 45]}
- plan: backlog=30 prefetch=30 jobsPerLife=1 patience=2s cancels=before-work pause=15s
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [110, 110, 110, 110, 110]}
- plan: backlog=30 replica=twin prefetch=30 jobsPerLife=1 patience=2s cancels=before-work
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [84, 84, 84, 84, 84]}
- plan: rabbitmq=3.10 backlog=30 prefetch=30 tag=reused jobsPerLife=1 patience=2s cancels=before-work ends=nothing
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [84, 84, 84, 84, 84]}
- plan: backlog=30 prefetch=30 jobsPerLife=1 patience=2s cancels=before-work
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [84, 84, 84, 84, 84]}
- plan: queue=classic jobTime=2s replica=twin incident=long-store-outage takes=get tag=reused cancels=before-work ends=passive result=plain names=lease
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [44, 44, 44, 44, 44], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
- plan: rabbitmq=3.10 onConflict=requeue jobTime=2s holder=long replica=standby incidentAt=5s prefetch=3 tag=reused jobsPerLife=1 patience=300ms cancels=before-work beside=transaction acks=multiple mishap=overruns names=late
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [10, 10, 10, 10, 10]}
- plan: deliveryLimit=8 backlog=8 jobTime=2s incidentAt=20s takes=consume-nowait jobsPerLife=3 patience=2s cancels=before-work pause=5s beside=declare result=plain mishap=overruns later=leaves supervisor=follow names=late
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [7, 7, 7, 7, 7]}
- plan: queue=classic freeJobs=1 replica=twin tag=reused jobsPerLife=1 patience=300ms cancels=before-work child=other-target acks=multiple mishap=overruns
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [21, 21, 21, 21, 21]}
- plan: queue=single backlog=30 freeJobs=6 jobTime=2s holder=long incident=long-store-outage prefetch=0 tag=reused patience=300ms cancels=before-work ends=passive pause=5s beside=plain-consumer result=confirmed acks=multiple mishap=hangs later=settles supervisor=follow names=late
  direct: {idle: [89, 89, 89, 89, 89], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [36, 36, 36, 36, 36]}
  sidecars: {idle: [133, 133, 133, 133, 133], lost: [0, 0, 0, 0, 0], overtakes: [8, 8, 8, 8, 8], returns: [32, 32, 32, 32, 32]}
- plan: rabbitmq=4.3 queue=classic deliveryLimit=5 onConflict=requeue incidentAt=5s tag=reused jobsPerLife=3 cancels=before-work ends=socket child=same-target
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
- plan: backlog=8 freeJobs=6 holder=often replica=standby incident=broker-restart takes=get tag=reused jobsPerLife=1 patience=2s ends=socket pause=5s supervisor=follow names=late
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [1, 1, 1, 1, 1]}
  sidecars: {idle: [10, 10, 10, 10, 11], lost: [0, 0, 0, 0, 0], overtakes: [5, 6, 6, 6, 6], returns: [20, 20, 20, 21, 21]}
- plan: rabbitmq=4.3 queue=single jobTime=2s replica=plain incidentAt=20s takes=consume-nowait prefetch=0 patience=2s cancels=before-work leftovers=recover ends=sidecar pause=1s beside=plain-consumer result=plain mishap=crashes later=varies supervisor=follow
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [2, 2, 2, 2, 2]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [2, 2, 2, 2, 2]}
- plan: rabbitmq=3.10 backlog=30 freeJobs=6 holder=often prefetch=30 patience=300ms ends=passive beside=plain-consumer heartbeats=always acks=multiple mishap=crashes later=settles supervisor=follow
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [91, 91, 91, 91, 91]}
  sidecars: {idle: [8, 8, 8, 9, 9], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [101, 101, 101, 101, 101]}
- plan: queue=classic deliveryLimit=8 backlog=30 freeJobs=6 replica=twin incidentAt=20s takes=consume-nowait tag=reused jobsPerLife=3 patience=10ms cancels=after-work ends=passive pause=1s beside=transaction heartbeats=between-jobs result=plain acks=multiple later=varies limit=yield_after
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [84, 84, 84, 84, 84]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [119, 121, 123, 123, 132]}
- plan: rabbitmq=3.10 deliveryLimit=none holder=often replica=twin incidentAt=5s takes=consume-nowait tag=reused jobsPerLife=3 cancels=before-work ends=channel pause=5s result=confirmed mishap=overruns
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [2, 2, 2, 2, 2]}
- plan: queue=single backlog=8 freeJobs=6 replica=twin jobsPerLife=3 cancels=before-work ends=sidecar heartbeats=between-jobs mishap=loses-lease later=settles limit=yield_after supervisor=follow
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [1, 2, 2, 2, 2], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [1, 1, 1, 1, 1], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [3, 3, 3, 3, 3]}
- plan: queue=single backlog=8 freeJobs=6 incident=long-store-outage tag=reused jobsPerLife=1 cancels=before-work leftovers=nack ends=socket heartbeats=always result=plain acks=multiple mishap=loses-lease names=lease
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [45, 45, 45, 45, 45], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [3, 5, 5, 5, 5]}
- plan: rabbitmq=4.3 deliveryLimit=none onConflict=requeue backlog=8 jobTime=2s incidentAt=20s prefetch=0 jobsPerLife=3 patience=2s ends=socket beside=plain-consumer result=plain child=same-target supervisor=follow names=late
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [11, 11, 11, 11, 11]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [11, 11, 11, 11, 11]}
- plan: queue=single deliveryLimit=8 backlog=30 freeJobs=1 holder=often prefetch=30 cancels=before-work leftovers=nack ends=passive pause=1s result=confirmed child=same-target
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [8, 8, 8, 8, 8], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
- plan: queue=single deliveryLimit=none backlog=8 freeJobs=1 jobTime=2s incidentAt=5s takes=consume-nowait prefetch=3 jobsPerLife=1 cancels=after-work ends=passive beside=transaction mishap=loses-lease later=varies supervisor=follow names=late
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [1, 1, 1, 1, 1]}
  sidecars: {idle: [1, 1, 1, 1, 1], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [10, 10, 10, 10, 10]}
- plan: queue=classic deliveryLimit=none onConflict=requeue backlog=30 replica=twin incidentAt=5s patience=300ms cancels=before-work pause=1s acks=multiple mishap=overruns limit=yield_after
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [71, 71, 71, 71, 71]}
- plan: rabbitmq=4.3 backlog=30 jobTime=2s holder=often patience=300ms leftovers=recover ends=channel beside=exclusive-queue heartbeats=always child=other-target mishap=crashes supervisor=follow
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [7, 7, 7, 7, 7]}
  sidecars: {idle: [43, 44, 44, 45, 45], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [100, 100, 100, 100, 100]}
- plan: rabbitmq=3.10 queue=classic deliveryLimit=5 backlog=8 holder=often replica=plain incident=purge prefetch=0 patience=2s leftovers=nack ends=channel acks=multiple limit=yield_after
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [11, 11, 11, 11, 11]}
- plan: rabbitmq=3.10 queue=single holder=often replica=twin incident=short-store-outage incidentAt=20s takes=consume-nowait prefetch=0 jobsPerLife=1 ends=socket pause=5s beside=plain-consumer heartbeats=always names=late
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [1, 1, 1, 1, 1]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [1, 1, 1, 1, 1]}
- plan: backlog=30 holder=long incidentAt=20s patience=10ms ends=passive pause=1s beside=declare result=confirmed child=other-target acks=multiple mishap=crashes limit=yield_after supervisor=follow names=lease
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [7, 7, 7, 7, 7]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [97, 97, 97, 98, 98]}
- plan: rabbitmq=4.3 queue=classic freeJobs=6 jobTime=2s replica=twin incident=purge tag=reused leftovers=recover ends=passive beside=plain-consumer heartbeats=always result=confirmed names=lease
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
- plan: deliveryLimit=8 freeJobs=1 incident=short-store-outage prefetch=3 tag=reused patience=2s cancels=after-work beside=declare result=confirmed child=same-target mishap=loses-lease later=settles limit=yield_after
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [3, 3, 3, 3, 3], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [5, 5, 5, 5, 5]}
- plan: queue=classic deliveryLimit=5 backlog=8 jobTime=2s holder=often replica=standby takes=consume-nowait patience=10ms cancels=after-work ends=nothing pause=1s heartbeats=between-jobs child=same-target names=late
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [5, 5, 5, 5, 5]}
- plan: rabbitmq=3.10 queue=single freeJobs=6 holder=long replica=twin incident=purge incidentAt=5s takes=get leftovers=nack ends=channel pause=5s result=confirmed child=same-target acks=multiple mishap=overruns limit=yield_after supervisor=follow names=lease
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
- plan: rabbitmq=4.3 queue=classic backlog=30 freeJobs=1 holder=long replica=plain incident=broker-restart prefetch=0 patience=2s ends=passive heartbeats=between-jobs result=plain acks=multiple later=settles supervisor=follow
  direct: {idle: [3, 3, 3, 3, 3], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [28, 28, 28, 28, 28]}
  sidecars: {idle: [5, 5, 5, 5, 5], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [28, 28, 28, 28, 28]}
- plan: rabbitmq=3.10 queue=classic backlog=8 freeJobs=1 jobTime=2s incidentAt=5s prefetch=3 ends=sidecar pause=1s beside=declare child=same-target mishap=crashes limit=yield_after
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [8, 8, 8, 8, 8]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [14, 14, 14, 14, 14]}
- plan: queue=single backlog=8 holder=longer incidentAt=20s cancels=before-work ends=passive pause=5s heartbeats=always result=confirmed child=same-target acks=multiple mishap=loses-lease limit=yield_after supervisor=follow
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [0, 0, 0, 0, 0]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [3, 3, 3, 3, 3]}
- plan: queue=single deliveryLimit=8 holder=often replica=plain incidentAt=20s takes=consume-nowait prefetch=0 ends=sidecar beside=declare heartbeats=always mishap=crashes names=lease
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [2, 2, 2, 2, 2]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [2, 2, 2, 2, 2]}
- plan: queue=classic deliveryLimit=5 onConflict=requeue replica=standby incidentAt=20s prefetch=3 patience=300ms cancels=before-work ends=passive child=other-target mishap=requeues supervisor=follow
  direct: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [1, 1, 1, 1, 1]}
  sidecars: {idle: [0, 0, 0, 0, 0], lost: [0, 0, 0, 0, 0], overtakes: [0, 0, 0, 0, 0], returns: [1, 1, 1, 1, 1]}
