<?php
// A worker of Symfony Messenger. A job is tried three times, and then sent to the failure transport.
use Symfony\Bundle\FrameworkBundle\Console\Application;
use Symfony\Bundle\FrameworkBundle\FrameworkBundle;
use Symfony\Component\Config\Loader\LoaderInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\HttpKernel\Kernel;

require 'Symfony/Bundle/FrameworkBundle/autoload.php';
require 'Symfony/Component/Console/autoload.php';
require 'Symfony/Component/Messenger/autoload.php';
require 'Symfony/Component/Messenger/Bridge/Amqp/autoload.php';
require 'Symfony/Component/PropertyAccess/autoload.php';
require 'Symfony/Component/Serializer/autoload.php';

final class Job
{
    public string $order_id;
}

final class JobHandler
{
    public function __invoke(Job $job): void
    {
        $context = stream_context_create(['http' => ['timeout' => 600]]);
        if (@file_get_contents(getenv('WORK_URL') . "/work/$job->order_id", false, $context) === false) {
            throw new RuntimeException('the job has failed');
        }
    }
}

function transport(string $queue): array
{
    return [
        'dsn' => '%env(AMQP_URL)%',
        'serializer' => 'messenger.transport.symfony_serializer',
        'retry_strategy' => ['max_retries' => 2, 'delay' => 50],
        'options' => ['exchange' => ['name' => $queue], 'queues' => [$queue => []], 'delay' => ['exchange_name' => "$queue-delays"]],
    ];
}

final class WorkerKernel extends Kernel
{
    public function registerBundles(): iterable
    {
        yield new FrameworkBundle();
    }

    public function getProjectDir(): string
    {
        return getenv('STATE_DIR');
    }

    public function registerContainerConfiguration(LoaderInterface $loader): void
    {
        $loader->load(function (ContainerBuilder $container): void {
            $transports = ['jobs' => transport(getenv('QUEUE')), 'dead' => transport(getenv('QUEUE') . '-dead')];
            $container->register(JobHandler::class, JobHandler::class)->addTag('messenger.message_handler');
            $container->loadFromExtension('framework', [
                'secret' => 'test',
                'serializer' => true,
                'property_access' => true,
                'messenger' => ['transports' => $transports, 'failure_transport' => 'dead', 'reset_on_message' => true],
            ]);
        });
    }
}

(new Application(new WorkerKernel('prod', false)))->run();
